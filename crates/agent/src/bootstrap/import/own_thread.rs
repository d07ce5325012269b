//! Polls a future on a thread of its own, with the timers and sockets of the caller's runtime.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use anyhow::Context as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// As much as the main thread has.
const STACK_BYTES: usize = 8 << 20;

/// If the caller gives up, `work` is dropped before the caller goes on, as if it had been awaited directly. So it
/// takes no step during the caller's clean-up. That waits for a poll in progress.
pub(super) async fn run<T: Send + 'static>(work: BoxFuture<'static, T>) -> anyhow::Result<T> {
    let work = Arc::new(Mutex::new(Some(work)));
    let _owner = WorkOwner(Arc::clone(&work));
    let (runtime, (mut sender, result)) = (Handle::current(), oneshot::channel());
    let polling = poll_fn(move |task| {
        let mut work = work.lock();
        work.as_mut().map_or(Poll::Pending, |work| work.as_mut().poll(task))
    });
    let until_unwanted = async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            done = polling => drop(sender.send(done)),
        }
    };
    let thread = std::thread::Builder::new().name("import".to_owned()).stack_size(STACK_BYTES);
    thread.spawn(move || runtime.block_on(until_unwanted)).context("cannot start a thread for the import")?;
    result.await.context("the import's thread has ended without a result")
}

struct WorkOwner<T>(Arc<Mutex<Option<BoxFuture<'static, T>>>>);

impl<T> Drop for WorkOwner<T> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn the_caller_goes_on_while_the_work_blocks() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let work = run(Box::pin(async move { receiver.recv_timeout(Duration::from_secs(60)) }));
        let (answer, _) = tokio::join!(work, async { sender.send(7) });
        assert_eq!(answer.unwrap(), Ok(7));
    }

    #[tokio::test]
    async fn abandoned_work_is_dropped_before_the_caller_goes_on() {
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let work = async move {
            sender.send(()).unwrap();
            std::thread::sleep(Duration::from_millis(100));
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _ = run(Box::pin(work)) => unreachable!(),
            _ = receiver.recv() => {}
        }
        assert!(receiver.is_closed());
    }
}
