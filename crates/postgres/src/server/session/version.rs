//! Finds the major version of a server before logging in, because it decides which options the server takes.

use std::path::PathBuf;
use std::time::SystemTime;

use parking_lot::Mutex;

use crate::files::binaries::{Major, version_of};
use crate::files::layout::Layout;

/// The last answer, with the path and the time of its socket. Each postmaster creates a new socket.
static LAST: Mutex<Option<((PathBuf, SystemTime), Major)>> = Mutex::new(None);

/// Remembers its answer, so that a volume which begins to hang does not delay a login.
pub(crate) async fn running_major(layout: &Layout) -> Option<Major> {
    let socket = (layout.socket(), layout.socket().metadata().ok()?.modified().ok()?);
    if let Some((_, major)) = LAST.lock().as_ref().filter(|(known, _)| *known == socket) {
        return Some(*major);
    }
    let data = layout.data();
    let major = crate::files::off_thread::run(move || version_of(&data)).await.ok()??;
    *LAST.lock() = Some((socket, major));
    Some(major)
}
