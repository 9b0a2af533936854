//! The demo's web server. It serves a one-line page, which it reads from the replicated volume for each request.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use nix::fcntl::{Flock, FlockArg};

use super::RESOURCE;
use crate::cli::arguments::Common;
use crate::cli::nbd::{Address, Connection, Place};
use crate::nbd::client::ClientEvent;

/// The I/O timeout for the HTTP client and for the volume.
const PATIENCE: Duration = Duration::from_secs(2);
/// The size of one read, from the HTTP request or from the volume.
const BYTES: u32 = 512;

/// Files in the daemon's run directory: the listen address, the lock that the demo holds while it runs, and the web
/// server's process ID.
pub(super) const LISTEN: &str = "page.listen";
pub(super) const LIFE: &str = "page.life";
pub(super) const PROCESS: &str = "page.process";

/// Serves the page until the demonstration ends.
pub(in crate::cli) fn serve(common: &Common) -> anyhow::Result<u8> {
    let folder = &common.run_dir;
    let read = |name: &str| fs::read_to_string(folder.join(name)).with_context(|| format!("{name} is not set"));
    let listener = TcpListener::bind(read(LISTEN)?.trim()).context("the page has no address")?;
    let life = File::open(folder.join(LIFE))?;
    std::thread::spawn(move || {
        // The demo holds this lock until it exits, even if it is killed.
        let _ended = Flock::lock(life, FlockArg::LockShared);
        std::process::exit(0);
    });
    fs::write(folder.join(PROCESS), format!("{}\n", std::process::id()))?;
    for browser in listener.incoming() {
        // Ignore errors, such as a client that disconnects early.
        let _ = browser.map_err(Into::into).and_then(|browser| answer(browser, folder));
    }
    Ok(0)
}

fn answer(mut browser: TcpStream, folder: &Path) -> anyhow::Result<()> {
    browser.set_read_timeout(Some(PATIENCE))?;
    browser.set_write_timeout(Some(PATIENCE))?;
    let mut question = Vec::<u8>::new();
    let mut buffer = [0; BYTES as usize];
    while !question.windows(4).any(|bytes| bytes == b"\r\n\r\n") && question.len() < 16 * buffer.len() {
        match browser.read(&mut buffer)? {
            0 => break,
            count => question.extend(buffer.iter().take(count)),
        }
    }
    let (status, text) = match first_words(&folder.join(format!("{RESOURCE}.nbd"))) {
        Ok(words) => ("200 OK", format!("The volume begins with {words}\n")),
        Err(error) => ("503 Service Unavailable", format!("The volume cannot be read: {error:#}\n")),
    };
    let length = text.len();
    write!(
        browser,
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{text}"
    )?;
    Ok(())
}

/// Returns the first 24 bytes of the volume in hexadecimal.
fn first_words(socket: &Path) -> anyhow::Result<String> {
    let address = Address { place: Place::Unix(socket.to_owned()), export: RESOURCE.into() };
    let mut connection = Connection::open_within(&address, PATIENCE)?;
    let (client, out) = connection.requests();
    client.read(0, 0, BYTES, out);
    let events = connection.exchange(PATIENCE)?;
    let bytes = events.into_iter().find_map(|event| match event {
        ClientEvent::Reply { result, .. } => result.ok(),
        _ => None,
    });
    connection.close();
    let bytes = bytes.context("the server did not reply")?;
    Ok(bytes.iter().take(24).map(|byte| format!("{byte:02x}")).collect())
}
