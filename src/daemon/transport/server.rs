//! The admin socket server: reads request lines, runs their verbs and writes response lines.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener as PlainListener;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

use super::verbs;
use crate::control::{LINE_BYTES_MAX, Request, Response, decode_request, encode};
use crate::daemon::host::reply_sink::{LINES_MAX, ReplySink};
use crate::daemon::node::Node;
use crate::io::task::spawn;

/// How long to wait before accepting again when there are no descriptors left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The interval for checking whether a client that has stopped sending is still connected.
const HANGUP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Accepts admin connections until the daemon exits.
pub(in crate::daemon) async fn serve(node: Arc<Node>, listener: OwnedFd) -> std::io::Result<()> {
    let listener = PlainListener::from(listener);
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                spawn(serve_connection(Arc::clone(&node), stream));
            }
            Err(error) => {
                tracing::warn!("cannot accept on the admin socket: {error}");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Serves the requests of one admin connection in sequence.
pub(in crate::daemon) async fn serve_connection(node: Arc<Node>, stream: UnixStream) {
    let (read, mut write) = stream.into_split();
    let mut reader = BufReader::new(read);
    while let Ok(Some(line)) = next_line(&mut reader).await {
        let is_open = match decode_request(&line) {
            Ok(request) => handle_request(&node, &request, &mut reader, &mut write).await,
            Err(error) => {
                let message = format!("cannot decode the request: {error}");
                send(&mut write, &Response::Failed { code: None, exit: 1, sentence: message, next: None }).await
            }
        };
        if !is_open {
            return;
        }
    }
}

/// Reads a line, including its line feed. Returns `None` at end of file, and an error if the line grows beyond the
/// limit.
async fn next_line(reader: &mut BufReader<OwnedReadHalf>) -> std::io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    loop {
        let arrived = reader.fill_buf().await?;
        if arrived.is_empty() {
            return Ok(None);
        }
        let end = arrived.iter().position(|&byte| byte == b'\n');
        let taken = end.map_or(arrived.len(), |end| end + 1);
        line.extend(arrived.iter().take(taken));
        reader.consume(taken);
        if end.is_some() {
            return Ok(Some(line));
        }
        if line.len() > LINE_BYTES_MAX {
            return Err(std::io::ErrorKind::InvalidData.into());
        }
    }
}

/// Runs one request and sends its responses. Returns false if the client has disconnected.
async fn handle_request(
    node: &Arc<Node>,
    request: &Request,
    reader: &mut BufReader<OwnedReadHalf>,
    write: &mut OwnedWriteHalf,
) -> bool {
    let (sender, mut lines) = mpsc::channel(LINES_MAX);
    let out = Arc::new(ReplySink::new(sender, request.verb.name()));
    let work = verbs::handle_request(node, request, &out);
    let hangup = wait_for_hangup(reader);
    tokio::pin!(work, hangup);
    let last = loop {
        tokio::select! {
            biased;
            Some(line) = lines.recv() => if !send(write, &line).await { return false },
            last = &mut work => break last,
            // Work that has started continues; only the wait for it is cancelled.
            () = &mut hangup => return false,
        }
    };
    while let Ok(line) = lines.try_recv() {
        if !send(write, &line).await {
            return false;
        }
    }
    send(write, &last).await
}

/// Completes when the client has fully closed its socket. A client that has only shut down its sending side, as `socat`
/// does, is still reading.
async fn wait_for_hangup(reader: &mut BufReader<OwnedReadHalf>) {
    // The next request may already have arrived. It stays buffered until this one is complete.
    let _ = reader.fill_buf().await;
    while !is_closed(reader.get_ref().as_ref()) {
        tokio::time::sleep(HANGUP_POLL_INTERVAL).await;
    }
}

/// Whether the socket is closed in both directions. `poll` reports `POLLHUP` only then, even with an empty event mask.
fn is_closed(stream: &UnixStream) -> bool {
    let mut watched = [PollFd::new(stream.as_fd(), PollFlags::empty())];
    poll(&mut watched, PollTimeout::ZERO).is_ok_and(|count| count > 0)
}

async fn send(write: &mut OwnedWriteHalf, response: &Response) -> bool {
    write.write_all(&encode(response)).await.is_ok()
}
