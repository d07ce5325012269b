//! Relays connections from 127.0.0.1 on the host to the API server in the rig's network. It copies bytes
//! without parsing them, so every feature of `kubectl` works through it.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::layout::{API_PORT, CONTROL_ADDRESS, DEFAULT_RIG, RELAY_PORT, RigLayout, control_netns, instance};
use super::net;

/// Connecting times out only if the API server is unreachable. An API server that is stopped by SIGSTOP
/// causes no timeout, because the kernel still accepts connections for it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn run(layout: &RigLayout) -> Result<std::convert::Infallible> {
    let port = layout.setup()?.context("the rig has no setup")?.relay_port;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .with_context(|| format!("listening on port {port}"))?;
    serve(&listener, |near| relay_connection(&near))
}

pub(crate) fn serve(
    listener: &TcpListener,
    handle: impl Fn(TcpStream) -> Result<()> + Send + Sync + 'static,
) -> ! {
    let handle = Arc::new(handle);
    loop {
        // Errors such as a lack of file descriptors are temporary, so they are only logged.
        match listener.accept() {
            Ok((near, _)) => {
                let handle = Arc::clone(&handle);
                thread::spawn(move || {
                    if let Err(error) = handle(near) {
                        eprintln!("{error:#}");
                    }
                });
            }
            Err(error) => {
                eprintln!("accepting: {error}");
                thread::sleep(Duration::from_millis(100));
            }
        }
    }
}

/// The default rig gets `RELAY_PORT` if that port is free. In all other cases, any free port is chosen.
pub(crate) fn choose_port() -> Result<u16> {
    let wanted = if instance() == DEFAULT_RIG { RELAY_PORT } else { 0 };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, wanted))
        .or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .context("finding a free port")?;
    Ok(listener.local_addr().context("asking for the port")?.port())
}

fn relay_connection(near: &TcpStream) -> Result<()> {
    let server: SocketAddr =
        format!("{CONTROL_ADDRESS}:{API_PORT}").parse().context("the API server's address")?;
    // Only creating the socket needs the rig's network namespace. Afterwards any thread may use the socket.
    let far = net::within(&control_netns(), || {
        TcpStream::connect_timeout(&server, CONNECT_TIMEOUT).context("reaching the API server")
    })?;
    for stream in [near, &far] {
        stream.set_nodelay(true).context("sending without delay")?;
    }
    let (near_too, far_too) = (near.try_clone().context("copying")?, far.try_clone().context("copying")?);
    thread::spawn(move || forward(&near_too, &far_too));
    forward(&far, near);
    Ok(())
}

fn forward(mut from: &TcpStream, mut to: &TcpStream) {
    if io::copy(&mut from, &mut to).is_ok() {
        let _ = to.shutdown(Shutdown::Write);
    } else {
        let _ = to.shutdown(Shutdown::Both);
        let _ = from.shutdown(Shutdown::Both);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn an_end_of_one_direction_leaves_the_other_open() {
        let pair = || {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            let one = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            (one, listener.accept().unwrap().0)
        };
        let (mut client, near) = pair();
        let (far, mut server) = pair();
        let (near_too, far_too) = (near.try_clone().unwrap(), far.try_clone().unwrap());
        thread::spawn(move || forward(&near_too, &far_too));
        thread::spawn(move || forward(&far, &near));
        client.write_all(b"question").unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let mut text = String::new();
        server.read_to_string(&mut text).unwrap();
        assert_eq!(text, "question");
        server.write_all(b"answer").unwrap();
        server.shutdown(Shutdown::Write).unwrap();
        text.clear();
        client.read_to_string(&mut text).unwrap();
        assert_eq!(text, "answer");
    }
}
