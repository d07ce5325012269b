//! A relay on loopback that gives the store a round trip of 20 ms.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, sleep_until};

const ONE_WAY: Duration = Duration::from_millis(10);

pub(super) struct DistantStore {
    pub(super) port: u16,
}

impl DistantStore {
    pub(super) async fn start(store_port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let port = listener.local_addr()?.port();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, store_port));
            }
        });
        Ok(Self { port })
    }
}

async fn relay(client: TcpStream, store_port: u16) -> io::Result<()> {
    // This stands for the handshake of TCP.
    sleep(2 * ONE_WAY).await;
    let store = TcpStream::connect(("127.0.0.1", store_port)).await?;
    client.set_nodelay(true).and(store.set_nodelay(true))?;
    let ((from_client, to_client), (from_store, to_store)) = (client.into_split(), store.into_split());
    tokio::try_join!(delay(from_client, to_store), delay(from_store, to_client)).map(drop)
}

async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> io::Result<()> {
    let (sender, mut in_flight) = tokio::sync::mpsc::channel(64);
    let reading = async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(count @ 1..) = from.read(&mut buffer).await
            && sender.send((Instant::now() + ONE_WAY, buffer[..count].to_vec())).await.is_ok()
        {}
        Ok(())
    };
    let writing = async move {
        while let Some((due, bytes)) = in_flight.recv().await {
            sleep_until(due).await;
            to.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::try_join!(reading, writing).map(drop)
}
