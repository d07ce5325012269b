//! What the record, the promise, the view and the announcements say about standby sites (§13).
//!
//! A *site* is a cluster with its own record. Two sites share one database, and tell each other who may
//! write through *notices* in object storage.

mod departure;
mod progress;
mod promotion;
mod record;
mod tenure;
mod view;

pub use departure::Departure;
pub use progress::{FormerTenure, Rescued, SiteProgress, Takeover};
pub use promotion::{
    CatchUp, CatchUpNews, CatchUpOrder, CatchUpStep, PromotionFigures, PromotionOutcome, Shortfall, Staging,
    StoreOffer,
};
pub use record::{SiteAnswer, SitePromise, SiteRecord, SiteRefusal};
pub use tenure::{Ancestor, EndNotice, Notices, StartNotice, Tenure};
pub use view::{
    CopyState, Feed, GroupView, Preparation, SiteNews, SiteOrders, SiteRequest, SiteRequestKind, SiteStep,
    SiteView,
};
