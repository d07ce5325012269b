//! What the unit tests share.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// `None` if `future` has to wait.
pub(crate) fn poll_once<F: Future>(future: Pin<&mut F>) -> Option<F::Output> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}
