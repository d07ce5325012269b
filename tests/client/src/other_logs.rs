//! Fetches the logs of other test clients, and reads the logs that this client wrote before a restart.
//! The logs are checked together, because no single log shows that two members acknowledged writes at the
//! same time, each to a different client.
//!
//! A truncated response is an error, so that a partial log is never mistaken for a complete one.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::arguments::check::logs_in;
use crate::journal::{Journal, JsonLinesFile, WriterLog};
use crate::observer::observation::Observations;

/// Timeout for fetching all logs of one client.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

/// Fetches the logs of all writers and readers of the client at this `address:port`.
pub(crate) async fn fetch(address: &str) -> Result<Vec<WriterLog>> {
    let fetched = timeout(FETCH_TIMEOUT, get(address, "/log?workload=any")).await;
    let text = fetched.with_context(|| format!("no logs from {address} within {FETCH_TIMEOUT:?}"))?;
    let text = text.with_context(|| format!("fetch the logs of {address}"))?;
    let lines: Vec<&str> = text.lines().collect();
    Journal::parse(&lines).with_context(|| format!("read the logs of {address}"))
}

/// Reads the logs that this client wrote before a restart: the other logs in the directory of `journals`.
pub(crate) fn earlier(journals: &[Arc<Journal>]) -> Result<Vec<WriterLog>> {
    let Some(directory) = journals.first().and_then(|journal| journal.path.parent()) else {
        return Ok(Vec::new());
    };
    let mut logs = Vec::new();
    for path in logs_in(directory)? {
        let own = journals.iter().any(|journal| journal.path == path);
        // Skip the logs of observers, and empty logs. An empty log means that its writer wrote nothing,
        // because a writer logs a header line before its first attempt.
        if !own && JsonLinesFile::read(&path)?.first().is_some_and(|head| !Observations::is_header(head)) {
            logs.push(Journal::read(&path)?);
        }
    }
    Ok(logs)
}

async fn get(address: &str, page: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET {page} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    body(&answer).map(str::to_owned)
}

fn body(answer: &str) -> Result<&str> {
    let (head, body) = answer.split_once("\r\n\r\n").context("an answer without an end of its head")?;
    let mut lines = head.lines();
    let status = lines.next().unwrap_or_default();
    anyhow::ensure!(status.split(' ').nth(1) == Some("200"), "{status}: {body}");
    let length = lines.find_map(|line| line.strip_prefix("Content-Length: ")).context("no length")?;
    anyhow::ensure!(length.parse() == Ok(body.len()), "{} of {length} bytes", body.len());
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attempt::WriterIdentity;
    use crate::control::Control;
    use crate::journal::SyncPolicy;
    use crate::session::Connector;
    use crate::verdict::examples::{acknowledged, log};

    #[tokio::test]
    async fn the_logs_of_another_client_and_from_before_a_restart_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let identity = log([]).identity;
        let journal = Journal::create(directory.path(), SyncPolicy::Kernel, identity.clone()).unwrap();
        let former = WriterIdentity { writer: "former".to_owned(), ..identity.clone() };
        Journal::create(directory.path(), SyncPolicy::Kernel, former.clone()).unwrap();
        let attempts = [acknowledged(1, 5, 1, 2), acknowledged(2, 9, 1, 2)];
        for attempt in &attempts {
            journal.add(attempt.clone()).unwrap();
        }
        let connector =
            Connector::for_test("postgresql://a:b@localhost/c?sslmode=disable", Duration::from_secs(1));
        let journals = vec![Arc::new(journal)];
        let left = earlier(&journals).unwrap();
        assert_eq!(left.iter().map(|log| &log.identity).collect::<Vec<_>>(), [&former]);
        let control = Control {
            journals,
            observers: vec![],
            connector: Arc::new(connector),
            stop: tokio::sync::watch::channel(false).0,
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serving = tokio::spawn(Arc::new(control).serve(listener));
        let logs = fetch(&address).await.unwrap();
        serving.abort();
        assert_eq!(logs.len(), 1);
        assert_eq!((&logs[0].identity, logs[0].attempts.as_slice()), (&identity, attempts.as_slice()));
    }

    #[test]
    fn a_truncated_or_failed_response_is_an_error() {
        let answer = |length: usize| format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\nlines\n");
        assert_eq!(body(&answer(6)).unwrap(), "lines\n");
        assert!(body(&answer(7)).is_err(), "cut off");
        assert!(body("HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n").is_err());
        assert!(body("").is_err());
    }
}
