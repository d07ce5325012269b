//! A relay on loopback that passes on a store's answers at 20 kB/s for each connection.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const TIME_PER_BYTE: Duration = Duration::from_micros(50);

/// Returns the relay's port.
pub(super) async fn start(store_port: u16) -> io::Result<u16> {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
    let port = listener.local_addr()?.port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, store_port));
        }
    });
    Ok(port)
}

async fn relay(client: TcpStream, store_port: u16) -> io::Result<()> {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_store, mut to_store) = TcpStream::connect(("127.0.0.1", store_port)).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_store).await });
    let mut buffer = vec![0; 4096];
    while let count @ 1.. = from_store.read(&mut buffer).await? {
        tokio::time::sleep(TIME_PER_BYTE * u32::try_from(count).unwrap()).await;
        to_client.write_all(&buffer[..count]).await?;
    }
    Ok(())
}
