//! The demo's web server. It serves a one-line page, which it reads from the replicated volume for each request.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use nix::fcntl::{Flock, FlockArg};
use shimai_nbd::client::ClientEvent;

use super::RESOURCE;
use crate::arguments::Common;
use crate::nbd::{Connection, ExportAddress, ServerAddress};

/// The I/O timeout for the HTTP client and for the volume.
const IO_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of one read, from the HTTP request or from the volume.
const READ_BYTES: u32 = 512;

/// Files in the daemon's run directory: the listen address, the lock that the demo holds while it runs, and the web
/// server's process ID.
pub(super) const LISTEN_FILE: &str = "page.listen";
pub(super) const LOCK_FILE: &str = "page.life";
pub(super) const PID_FILE: &str = "page.process";

/// Serves the page until the demonstration ends.
pub(crate) fn serve(common: &Common) -> anyhow::Result<u8> {
    let dir = &common.run_dir;
    let read = |name: &str| fs::read_to_string(dir.join(name)).with_context(|| format!("{name} is not set"));
    let listener = TcpListener::bind(read(LISTEN_FILE)?.trim()).context("the page has no address")?;
    let lock_file = File::open(dir.join(LOCK_FILE))?;
    std::thread::spawn(move || {
        // The demo holds this lock until it exits, even if it is killed.
        let _ended = Flock::lock(lock_file, FlockArg::LockShared);
        std::process::exit(0);
    });
    fs::write(dir.join(PID_FILE), format!("{}\n", std::process::id()))?;
    for stream in listener.incoming() {
        // Ignore errors, such as a client that disconnects early.
        let _ = stream.map_err(Into::into).and_then(|stream| handle_request(stream, dir));
    }
    Ok(0)
}

fn handle_request(mut stream: TcpStream, dir: &Path) -> anyhow::Result<()> {
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    let mut request = Vec::<u8>::new();
    let mut buffer = [0; READ_BYTES as usize];
    while !request.windows(4).any(|bytes| bytes == b"\r\n\r\n") && request.len() < 16 * buffer.len() {
        match stream.read(&mut buffer)? {
            0 => break,
            count => request.extend(buffer.iter().take(count)),
        }
    }
    let (status, text) = match read_volume_start(&dir.join(format!("{RESOURCE}.nbd"))) {
        Ok(words) => ("200 OK", format!("The volume begins with {words}\n")),
        Err(error) => ("503 Service Unavailable", format!("The volume cannot be read: {error:#}\n")),
    };
    let length = text.len();
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{text}"
    )?;
    Ok(())
}

/// Returns the first 24 bytes of the volume in hexadecimal.
fn read_volume_start(socket: &Path) -> anyhow::Result<String> {
    let address = ExportAddress { server: ServerAddress::Unix(socket.to_owned()), export: RESOURCE.into() };
    let mut connection = Connection::open_with_timeout(&address, IO_TIMEOUT)?;
    let (client, out) = connection.requests();
    client.read(0, 0, READ_BYTES, out);
    let events = connection.exchange(IO_TIMEOUT)?;
    let bytes = events.into_iter().find_map(|event| match event {
        ClientEvent::Reply { result, .. } => result.ok(),
        _ => None,
    });
    connection.close();
    let bytes = bytes.context("the server did not reply")?;
    Ok(hex::encode(&bytes[..bytes.len().min(24)]))
}
