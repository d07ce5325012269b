//! A Tower layer between an operator and the API server. It records the operator's requests, and can delay a
//! write or simulate a crash of the operator.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Instant;

use futures::future::BoxFuture;
use http::{Method, Request, Response};
use kube::client::{Body, DynBody};
use tokio::sync::{Mutex as AsyncMutex, watch};
use tower::{BoxError, Layer, Service};

/// A write that the API server answered.
#[derive(Clone, Debug)]
pub(crate) struct RecordedWrite {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) at: Instant,
}

impl RecordedWrite {
    /// Formats the write without API group and namespace, such as `PATCH services/pg-pgwrite`.
    pub(crate) fn summary(&self) -> String {
        let namespaced = self.path.split_once("/namespaces/").map_or("", |(_, rest)| rest);
        let what = namespaced.split_once('/').map_or(self.path.as_str(), |(_, what)| what);
        format!("{} {what}", self.method)
    }
}

type WriteFilter = Box<dyn Fn(&Method, &str) -> bool + Send>;
type Hook = Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>;

#[derive(Default)]
struct TrafficState {
    writes: Vec<RecordedWrite>,
    /// The path of each GET.
    reads: Vec<String>,
    /// The number of writes left before the crash.
    left: Option<usize>,
    hook: Option<(WriteFilter, Hook)>,
}

/// The API requests of one operator. After the simulated crash, all requests and responses are blocked.
#[derive(Clone)]
pub(crate) struct Traffic {
    state: Arc<Mutex<TrafficState>>,
    crashed: watch::Sender<bool>,
}

impl Traffic {
    /// If `writes` is `Some(n)`, the operator crashes at its nth write. That write takes effect, but the
    /// operator gets no response.
    pub(crate) fn new(writes: Option<usize>) -> Self {
        let state = TrafficState { left: writes, ..TrafficState::default() };
        Self { state: Arc::new(Mutex::new(state)), crashed: watch::channel(writes == Some(0)).0 }
    }

    pub(crate) fn writes(&self) -> Vec<RecordedWrite> {
        self.state.lock().unwrap().writes.clone()
    }

    pub(crate) fn since(&self, then: Instant) -> Vec<String> {
        self.writes().iter().filter(|write| write.at >= then).map(RecordedWrite::summary).collect()
    }

    /// How often the operator has asked for an object, such as `secrets/pg-app`.
    pub(crate) fn reads_of(&self, object: &str) -> usize {
        self.state.lock().unwrap().reads.iter().filter(|path| path.ends_with(object)).count()
    }

    pub(crate) fn crashed(&self) -> bool {
        *self.crashed.borrow()
    }

    /// Delays the first write that matches `filter` until `act` has run.
    pub(crate) fn before<F>(
        &self,
        filter: impl Fn(&Method, &str) -> bool + Send + 'static,
        act: impl FnOnce() -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        self.state.lock().unwrap().hook = Some((Box::new(filter), Box::new(move || Box::pin(act()))));
    }

    fn take_hook(&self, method: &Method, path: &str) -> Option<Hook> {
        let mut state = self.state.lock().unwrap();
        let fits = state.hook.as_ref().is_some_and(|(filter, _)| filter(method, path));
        if fits { state.hook.take().map(|(_, hook)| hook) } else { None }
    }

    /// Returns true if the operator must now crash.
    fn record_write(&self, method: Method, path: String) -> bool {
        let mut state = self.state.lock().unwrap();
        state.writes.push(RecordedWrite { method, path, at: Instant::now() });
        state.left = state.left.map(|left| left.saturating_sub(1));
        let dead = state.left == Some(0);
        if dead {
            self.crashed.send_replace(true);
        }
        dead
    }
}

impl<S> Layer<S> for Traffic {
    type Service = RecordingService<S>;

    fn layer(&self, inner: S) -> RecordingService<S> {
        RecordingService { inner: Arc::new(AsyncMutex::new(inner)), traffic: self.clone() }
    }
}

pub(crate) struct RecordingService<S> {
    inner: Arc<AsyncMutex<S>>,
    traffic: Traffic,
}

impl<S> Service<Request<Body>> for RecordingService<S>
where
    S: Service<Request<Body>, Response = Response<Box<DynBody>>, Error = BoxError> + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Box<DynBody>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (inner, traffic) = (self.inner.clone(), self.traffic.clone());
        Box::pin(async move {
            let (method, path) = (request.method().clone(), request.uri().path().to_owned());
            let dry = request.uri().query().is_some_and(|query| query.contains("dryRun"));
            let writes = method != Method::GET && !dry;
            if writes && let Some(hook) = traffic.take_hook(&method, &path) {
                hook().await;
            }
            if traffic.crashed() {
                return std::future::pending().await;
            }
            if method == Method::GET {
                traffic.state.lock().unwrap().reads.push(path.clone());
            }
            let answer = {
                let mut inner = inner.lock().await;
                std::future::poll_fn(|context| inner.poll_ready(context)).await?;
                inner.call(request)
            };
            let answer = answer.await;
            if (writes && traffic.record_write(method, path)) || traffic.crashed() {
                return std::future::pending().await;
            }
            answer
        })
    }
}
