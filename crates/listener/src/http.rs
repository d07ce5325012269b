//! An HTTP server that always accepts new connections, no matter how many idle ones are open.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::response::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tower::ServiceExt as _;

use crate::{ConnectionLimit, ConnectionSlot, accept};

/// How long to wait for a request's headers, counted from the start of the connection or from the previous
/// response. Most monitoring systems reuse their connection once a minute, so the timeout must be longer.
const HEADER_TIMEOUT: Duration = Duration::from_secs(75);

/// Serves HTTP forever. Handlers can extract [`ConnectInfo`].
///
/// `limit` applies separately to idle connections and to busy connections, which have a request in progress.
/// When a group exceeds the limit, its oldest connection is closed.
pub async fn serve(listener: TcpListener, router: Router, limit: usize) -> Infallible {
    let limits = Limits { idle: ConnectionLimit::new(limit), busy: ConnectionLimit::new(limit) };
    loop {
        let (stream, from) = accept(&listener).await;
        let slot = Arc::new(limits.idle.take_slot());
        tokio::spawn(serve_connection(stream, from, router.clone(), limits.clone(), slot));
    }
}

#[derive(Debug, Clone)]
struct Limits {
    idle: ConnectionLimit,
    busy: ConnectionLimit,
}

async fn serve_connection(
    stream: TcpStream,
    from: SocketAddr,
    router: Router,
    limits: Limits,
    slot: Arc<ConnectionSlot>,
) {
    let service = service_fn(|request: hyper::Request<Incoming>| {
        slot.move_to(&limits.busy);
        let busy = BusyConnection { slot: Arc::clone(&slot), idle: limits.idle.clone() };
        let mut request: Request = request.map(Body::new);
        request.extensions_mut().insert(ConnectInfo(from));
        let response = router.clone().oneshot(request);
        // The body owns this closure, so the connection stays busy until the whole body is sent.
        let keep_busy = move |error: axum::Error| {
            let _ = &busy;
            error
        };
        async move {
            response.await.map(|response: Response| response.map(|body| BodyExt::map_err(body, keep_busy)))
        }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    tokio::select! {
        // Poll the connection first, so that an eviction does not drop a request that has already arrived.
        biased;
        ended = server.serve_connection(TokioIo::new(stream), service) => {
            if let Err(error) = ended {
                tracing::debug!(%from, %error, "an HTTP connection ended");
            }
        }
        () = slot.evicted() => tracing::debug!(%from, "closed the oldest HTTP connection, since there are too many"),
    }
}

/// A guard that is held while a request is in progress. Dropping it marks the connection as idle.
struct BusyConnection {
    slot: Arc<ConnectionSlot>,
    idle: ConnectionLimit,
}

impl Drop for BusyConnection {
    fn drop(&mut self) {
        self.slot.move_to(&self.idle);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::time::Instant;

    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::timeout;

    const LIMIT: usize = 8;

    async fn start_server() -> SocketAddr {
        let router = Router::new()
            .route("/", get(async |ConnectInfo(from): ConnectInfo<SocketAddr>| from.to_string()))
            .route("/wait", get(std::future::pending::<()>));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, router, LIMIT));
        at
    }

    async fn send_request(stream: &mut TcpStream, path: &str) {
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await.unwrap();
    }

    /// Sends a request and waits for the response. On return, the server has accepted all older connections.
    async fn await_response(stream: &mut TcpStream) {
        let me = stream.local_addr().unwrap().to_string();
        let mut read = Vec::new();
        send_request(stream, "/").await;
        while !read.ends_with(me.as_bytes()) {
            assert_ne!(stream.read_buf(&mut read).await.unwrap(), 0, "hung up");
        }
        assert!(read.starts_with(b"HTTP/1.1 200 OK\r\n"));
    }

    async fn connect(at: SocketAddr, count: usize) -> Vec<TcpStream> {
        let mut all = Vec::new();
        for _ in 0..count {
            all.push(TcpStream::connect(at).await.unwrap());
        }
        all
    }

    async fn count_closed(streams: &mut [TcpStream]) -> usize {
        let mut closed = 0;
        for stream in streams {
            closed += usize::from(timeout(Duration::from_millis(30), stream.read_u8()).await.is_ok());
        }
        closed
    }

    #[tokio::test]
    async fn timed_a_request_is_answered_at_once_and_the_oldest_idle_connections_are_closed() {
        let at = start_server().await;
        let mut kept = TcpStream::connect(at).await.unwrap();
        let mut idle = connect(at, LIMIT - 1).await;
        await_response(&mut idle[LIMIT - 2]).await;
        await_response(&mut kept).await;
        let mut more = connect(at, LIMIT - 1).await;
        await_response(&mut more[LIMIT - 2]).await;
        await_response(&mut kept).await;
        assert_eq!((count_closed(&mut idle).await, count_closed(&mut more).await), (LIMIT - 1, 0));

        let began = Instant::now();
        let _idle = connect(at, 10 * LIMIT).await;
        await_response(&mut TcpStream::connect(at).await.unwrap()).await;
        assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
    }

    #[tokio::test]
    async fn only_a_new_request_evicts_a_busy_connection() {
        let at = start_server().await;
        let mut waiting = connect(at, LIMIT).await;
        for stream in &mut waiting {
            send_request(stream, "/wait").await;
        }
        let _idle = connect(at, 3 * LIMIT).await;
        assert_eq!(count_closed(&mut waiting).await, 0);
        await_response(&mut TcpStream::connect(at).await.unwrap()).await;
        assert_eq!(count_closed(&mut waiting).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_requests_is_closed() {
        let at = start_server().await;
        let mut silent = TcpStream::connect(at).await.unwrap();
        let mut kept = TcpStream::connect(at).await.unwrap();
        await_response(&mut kept).await;
        for stream in [&mut silent, &mut kept] {
            let ended = timeout(2 * HEADER_TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
            assert!(ended.is_ok(), "the connection is closed");
        }
    }
}
