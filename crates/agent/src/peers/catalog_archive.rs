//! Sends the catalog archive of a major upgrade to a peer. Each transfer has its own connection, so that it delays
//! no announcement: a request, an answer with the digest, and then the file's bytes.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha::MemberName;
use postgres::upgrade::ArchiveDigest;
use serde::{Deserialize, Serialize};
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Shared, outgoing};

/// How long a request waits for the offer. A peer that asks early gets the archive as soon as it exists.
const OFFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long each step of a transfer may take, such as the copy of one chunk.
const PATIENCE: Duration = Duration::from_secs(10);
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveOffer {
    /// The new system identifier, which differs for each attempt.
    pub system_identifier: u64,
    pub path: PathBuf,
    pub digest: ArchiveDigest,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ArchiveRequest {
    catalog_archive_of: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct ArchiveAnswer {
    /// `None` if the member has no such archive.
    digest: Option<ArchiveDigest>,
}

pub(super) async fn send(
    to: &mut (impl AsyncWrite + Unpin),
    request: ArchiveRequest,
    shared: &Shared,
) -> io::Result<()> {
    let offer = wait_for_offer(request, shared).await;
    send_frame(to, &ArchiveAnswer { digest: offer.as_ref().map(|offer| offer.digest.clone()) }).await?;
    if let Some(offer) = offer {
        copy_exactly(&mut File::open(&offer.path).await?, to, offer.digest.bytes).await?;
    }
    timeout(PATIENCE, to.shutdown()).await?
}

async fn wait_for_offer(request: ArchiveRequest, shared: &Shared) -> Option<ArchiveOffer> {
    let mut offers = shared.archive.subscribe();
    let is_wanted = |offer: &Option<ArchiveOffer>| {
        offer.as_ref().is_some_and(|offer| offer.system_identifier == request.catalog_archive_of)
    };
    timeout(OFFER_TIMEOUT, offers.wait_for(is_wanted)).await.ok()?.ok()?.clone()
}

pub(super) async fn fetch(
    from: &MemberName,
    system_identifier: u64,
    to: &Path,
    shared: &Shared,
) -> io::Result<ArchiveDigest> {
    let address = shared.outgoing_tasks.lock().get(from).map(|it| it.0);
    let address = address.ok_or_else(|| io::Error::other(format!("the address of {from} is unknown")))?;
    let trusted = shared.trust.borrow().clone().ok_or_else(|| io::Error::other("no certificates yet"))?;
    let stream =
        timeout(PATIENCE, TcpStream::connect(SocketAddr::new(address, shared.options.port))).await??;
    let mut stream = timeout(PATIENCE, outgoing::authenticate(stream, from, &trusted, shared)).await??;

    send_frame(&mut stream, &ArchiveRequest { catalog_archive_of: system_identifier }).await?;
    let mut buffer = Vec::new();
    let frame = timeout(OFFER_TIMEOUT + PATIENCE, wire::frame::read(&mut stream, &mut buffer)).await??;
    let ArchiveAnswer { digest: Some(digest) } = serde_json::from_slice(frame)? else {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("{from} has no catalog archive yet")));
    };
    // The archive holds the verifiers of all passwords.
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(to).await?;
    copy_exactly(&mut stream, &mut file, digest.bytes).await?;
    Ok(digest)
}

async fn send_frame(to: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    timeout(PATIENCE, to.write_all(&wire::frame::encode(message)?)).await??;
    timeout(PATIENCE, to.flush()).await?
}

async fn copy_exactly(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    bytes: u64,
) -> io::Result<()> {
    let mut left = usize::try_from(bytes).map_err(io::Error::other)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    while left > 0 {
        chunk.truncate(left);
        timeout(PATIENCE, from.read_exact(&mut chunk)).await??;
        timeout(PATIENCE, to.write_all(&chunk)).await??;
        left -= chunk.len();
    }
    timeout(PATIENCE, to.flush()).await?
}
