//! A blocking client for the admin socket.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::socket::{Call, Message, encode, has_key};
use crate::{ApiError, ErrorKind, Progress, Reply, Request};

/// The longest reply. The largest number of volumes, each with all its snapshots and labels, needs less.
const REPLY_BYTES_MAX: u64 = 256 << 20;

/// How long the client waits beyond the daemon's timeout, so that the daemon's more precise error arrives first.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(3);

/// Why a call has no reply.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The daemon has replied with an error.
    #[error(transparent)]
    Api(ApiError),
    /// The daemon is older than release 0.5.0, and has done nothing.
    #[error("shimaid is older than release 0.5.0; upgrade it to 0.5.0 first, or upgrade with all nodes stopped")]
    OldDaemon,
    /// The connection broke or timed out.
    #[error("there is no reply from shimaid: {0}")]
    Connection(#[from] io::Error),
    /// The reply cannot be decoded.
    #[error("cannot decode shimaid's reply: {0}")]
    Decode(serde_json::Error),
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Api(error) => error,
            ClientError::OldDaemon => Self::new(ErrorKind::Unsupported, error.to_string()),
            ClientError::Connection(_) | ClientError::Decode(_) => {
                Self::new(ErrorKind::OutcomeUnknown, error.to_string())
            }
        }
    }
}

/// A connection to a daemon for one request, so that a late reply is never taken for that of another request.
#[derive(Debug)]
pub struct Client {
    stream: UnixStream,
    timeout: Option<Duration>,
}

impl Client {
    /// Connects to an admin socket, normally `/run/shimai/control.sock`.
    ///
    /// # Errors
    /// No daemon listens there, or the user may not open the socket.
    pub fn connect(socket: &Path) -> io::Result<Self> {
        UnixStream::connect(socket).map(Self::new)
    }

    /// Uses an open connection to an admin socket.
    #[must_use]
    pub fn new(stream: UnixStream) -> Self {
        Self { stream, timeout: None }
    }

    /// Limits the wait for the reply. A change that is in the cluster log continues after that time.
    #[must_use]
    pub fn with_timeout(self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..self }
    }

    /// Sends a request, and waits for its reply.
    ///
    /// # Errors
    /// The request has failed, or its reply did not arrive.
    pub fn call(self, request: Request, on_progress: &mut dyn FnMut(Progress)) -> Result<Reply, ClientError> {
        let timeout_ms = self.timeout.map(|timeout| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        let start = Instant::now();
        let limit = self.timeout.map(|timeout| timeout.saturating_add(TIMEOUT_MARGIN));
        self.stream.set_write_timeout(limit)?;
        (&self.stream).write_all(&encode(&Call { request, timeout_ms }))?;
        let mut reader = BufReader::new(&self.stream);
        loop {
            let left = limit.map(|limit| limit.saturating_sub(start.elapsed()).max(Duration::from_millis(1)));
            self.stream.set_read_timeout(left)?;
            let line = read_line(&mut reader)?;
            match serde_json::from_slice(&line) {
                Ok(Message::Progress(progress)) => on_progress(progress),
                Ok(Message::Reply(reply)) => return Ok(reply),
                Ok(Message::Error(error)) => return Err(ClientError::Api(error)),
                Err(_) if has_key(&line, "failed") => return Err(ClientError::OldDaemon),
                Err(error) => return Err(ClientError::Decode(error)),
            }
        }
    }
}

fn read_line(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    match reader.take(REPLY_BYTES_MAX).read_until(b'\n', &mut line) {
        Ok(_) if line.ends_with(b"\n") => Ok(line),
        Ok(_) => Err(io::ErrorKind::UnexpectedEof.into()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(io::ErrorKind::TimedOut.into()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result of a call to a daemon that sends `text`, and the number of its progress reports.
    fn call(text: &str) -> (Result<Reply, ErrorKind>, usize) {
        let (client, mut daemon) = UnixStream::pair().unwrap();
        daemon.write_all(text.as_bytes()).unwrap();
        daemon.shutdown(std::net::Shutdown::Write).unwrap();
        let mut reports = 0;
        let result = Client::new(client).call(Request::Health, &mut |_| reports += 1);
        (result.map_err(|error| ApiError::from(error).kind), reports)
    }

    #[test]
    fn reply_follows_the_progress_reports() {
        let text = "{\"progress\":{}}\n{\"reply\":{\"definition\":\"x\"}}\n";
        assert_eq!(call(text), (Ok(Reply::Definition("x".into())), 1));
        assert_eq!(call(text.trim_end()), (Err(ErrorKind::OutcomeUnknown), 1));
    }

    #[test]
    fn daemons_of_other_releases_give_errors_with_a_kind() {
        assert_eq!(call("{\"failed\":{\"exit\":1}}\n").0, Err(ErrorKind::Unsupported));
        let later = "{\"error\":{\"kind\":\"later\",\"message\":\"\",\"exit-code\":20}}\n";
        assert_eq!(call(later).0, Err(ErrorKind::Refused));
    }
}
