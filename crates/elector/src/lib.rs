//! Leader election over a Lease, for any program. Rust programs use this library. Other programs run
//! `matriarch-elector` as a sidecar.
//!
//! The state machine of the election is in [`ha::election`]. The winner gets a guard, [`Lead`], which shows
//! whether this process still leads and until when. A process never counts as the leader after that deadline.
//! The library does not release the Lease until all guards are dropped or the deadline has passed.
//!
//! The sidecar replaces Kubernetes' old `leader-elector` sidecar. `tests/sidecar/defects.rs` has one test for
//! each known defect of the old sidecar.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use elector::{Elector, Settings};
//! use kubernetes::client::{Clients, Origin};
//!
//! # async fn make_reports(_epoch: u64) {}
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let clients = Clients::build(Origin::Infer, Duration::from_secs(2)).await?;
//!     let settings = Settings::new("nightly-report", &clients.namespace, &std::env::var("POD_NAME")?);
//!     let elector = Elector::start(&clients, settings)?;
//!     loop {
//!         let mut lead = elector.lead().await;
//!         println!("leading in epoch {}", lead.epoch());
//!         // Real work must also check `lead.holds()` right before each action.
//!         tokio::select! {
//!             () = make_reports(lead.epoch()) => break, // `epoch` is the fencing token for its writes.
//!             () = lead.lost() => println!("another candidate may lead now"),
//!         }
//!     }
//!     elector.leave().await;
//!     Ok(())
//! }
//! ```

#![warn(missing_docs)]

mod elector;
mod lead;
#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;
mod settings;
pub mod sidecar;

pub use elector::{Elector, StepDownError};
pub use kubernetes::leader_election::{ElectionView, Leadership, Problem};
pub use lead::Lead;
pub use settings::{InvalidSettings, Settings};
