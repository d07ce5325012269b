//! The result of the check of this pod's image, which is in `acts/collations.rs`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use api::RefusedImage;

/// Whether this pod may serve with its image.
pub(crate) struct ImageCheck {
    pub(crate) is_pending: AtomicBool,
    /// The image that a roll-out has brought, unless this pod had passed when the agent started.
    pub(crate) new_image: Option<String>,
    pub(crate) platform: String,
    pub(crate) refusal: OnceLock<RefusedImage>,
}

impl ImageCheck {
    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Acquire)
    }
}
