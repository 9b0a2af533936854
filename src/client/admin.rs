//! The admin socket client: sends one request to the daemon and reads the reply line by line. A timeout error names
//! what the daemon was waiting for.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use shimai_control::status::DaemonInfo;
use shimai_control::{DecodeError, LINE_BYTES_MAX, Request, Response, Verb, decode_response, encode};
use shimai_io::clock;

/// Extra time that the client waits beyond the daemon's timeout, so that the daemon's more precise error arrives first.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(3);

/// How long a starting or stopping daemon may hold its lock without listening on its socket.
const LOCK_WITHOUT_SOCKET_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why a request to the daemon got no complete reply.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No daemon is running.
    #[error("shimaid does not answer at {}: {source}; is it running, and with the same run directory?", path.display())]
    Unreachable {
        /// The path of the admin socket.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The daemon is running, but connecting to it failed. Callers must not assume that its resources are stopped, or
    /// they could promote a second Primary.
    #[error(
        "shimaid is running but cannot be reached at {}: {source}; its resources are unaffected. If the socket \
         file was removed, restart the daemon; if permission is denied, run as root",
        path.display()
    )]
    OutOfReach {
        /// The path of the admin socket.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The request timed out.
    #[error("no reply within {} s while waiting for: {waited_for}", after.as_secs())]
    Deadline {
        /// The timeout that expired.
        after: Duration,
        /// The daemon's last progress message, or else the request.
        waited_for: String,
    },
    /// The connection broke.
    #[error("the connection to shimaid broke while waiting for: {waited_for}")]
    Broken {
        /// The daemon's last progress message, or else the request.
        waited_for: String,
        /// The operating system's error, or `None` if the daemon closed the connection.
        source: Option<io::Error>,
    },
    /// The reply cannot be decoded, probably because the daemon has a different version.
    #[error("cannot decode shimaid's reply: {0}")]
    Decode(#[from] DecodeError),
}

/// The stream of responses to a request that has been sent.
#[derive(Debug)]
pub struct ResponseStream {
    reader: BufReader<UnixStream>,
    /// The deadline, and the requested timeout for the error message.
    deadline: Option<(Instant, Duration)>,
    waited_for: String,
    is_finished: bool,
    /// The bytes of the next line received so far.
    line: Vec<u8>,
}

/// Sends `request` to the daemon, and returns a reader for the responses.
pub fn send_request(
    socket: &Path,
    mut request: Request,
    timeout: Option<Duration>,
) -> Result<ResponseStream, ClientError> {
    let unreachable = |source| ClientError::Unreachable { path: socket.into(), source };
    let mut stream = connect(socket)?;
    if let Some(timeout) = timeout {
        request.options.timeout_ms = Some(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
    }
    stream.set_write_timeout(timeout.map(|timeout| timeout + TIMEOUT_MARGIN)).map_err(unreachable)?;
    stream.write_all(&encode(&request)).map_err(unreachable)?;
    Ok(ResponseStream {
        reader: BufReader::new(stream),
        deadline: timeout.map(|timeout| (Instant::now() + timeout + TIMEOUT_MARGIN, timeout)),
        waited_for: describe_request(&request),
        is_finished: false,
        line: Vec::new(),
    })
}

/// Sends `request` and collects all responses. A refusal or failure becomes an error with the daemon's message.
pub fn collect_responses(socket: &Path, request: Request, timeout: Duration) -> anyhow::Result<Vec<Response>> {
    let mut replies = send_request(socket, request, Some(timeout))?;
    let mut lines = Vec::new();
    while let Some(line) = replies.next_response()? {
        match line.error() {
            Some(error) => return Err(error.into()),
            None => lines.push(line),
        }
    }
    Ok(lines)
}

/// Facts about the daemon's process. Empty if the daemon does not know the request or does not reply.
pub fn daemon_info(socket: &Path) -> DaemonInfo {
    let mut request = Request::new(Verb::Version, None);
    request.options.json = true;
    match collect_responses(socket, request, LOCK_WITHOUT_SOCKET_TIMEOUT).as_deref() {
        Ok([Response::Text(json), ..]) => serde_json::from_str(json).unwrap_or_default(),
        _ => DaemonInfo::default(),
    }
}

/// Builds a request that passes the command `arguments` to the cluster manager.
pub fn manager_request<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Request {
    let mut request = Request::new(Verb::Cluster, None);
    request.options.words = arguments.into_iter().map(str::to_owned).collect();
    request
}

/// Sends a command to the cluster manager. Returns its text output, or the refusal or failure response.
pub fn run_manager_command<'a>(
    socket: &Path,
    arguments: impl IntoIterator<Item = &'a str>,
    timeout: Option<Duration>,
) -> Result<Result<String, Response>, ClientError> {
    request_text(socket, manager_request(arguments), timeout)
}

/// Sends a request. Returns its text output, or the refusal or failure response.
pub fn request_text(
    socket: &Path,
    request: Request,
    timeout: Option<Duration>,
) -> Result<Result<String, Response>, ClientError> {
    let mut replies = send_request(socket, request, timeout)?;
    let mut text = String::new();
    while let Some(response) = replies.next_response()? {
        match response {
            Response::Text(lines) => text.extend([&lines, "\n"]),
            failure @ (Response::Refused { .. } | Response::Failed { .. }) => return Ok(Err(failure)),
            _ => {}
        }
    }
    Ok(Ok(text))
}

/// Connects to the admin socket. Retries briefly, because a starting or stopping daemon holds its lock without a
/// socket.
pub fn connect(socket: &Path) -> Result<UnixStream, ClientError> {
    let deadline = Instant::now() + LOCK_WITHOUT_SOCKET_TIMEOUT;
    loop {
        let source = match UnixStream::connect(socket) {
            Ok(stream) => return Ok(stream),
            Err(source) => source,
        };
        let path = socket.into();
        if !is_daemon_running(socket) {
            return Err(ClientError::Unreachable { path, source });
        }
        let is_transient = matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused);
        if !is_transient || Instant::now() > deadline {
            return Err(ClientError::OutOfReach { path, source });
        }
        clock::pause(RETRY_INTERVAL);
    }
}

/// True if a daemon holds the lock file next to the socket. This reads `/proc/locks` instead of trying the lock, which
/// could make a starting daemon fail to get it.
fn is_daemon_running(socket: &Path) -> bool {
    let path = socket.with_file_name("shimaid.lock");
    let Ok(lock) = std::fs::metadata(&path) else { return false };
    let process = std::fs::read_to_string(&path).unwrap_or_default();
    shimai_io::lock_table::find(|line| is_lock_of(line, &lock, process.trim()).then_some(())).is_some()
}

/// True if a `/proc/locks` line such as `3: FLOCK  ADVISORY  WRITE 4711 00:1a:1234 0 EOF` refers to `file`. Some file
/// systems show a different device number there than `stat` does, so a matching inode and process ID also count.
fn is_lock_of(line: &str, file: &std::fs::Metadata, process: &str) -> bool {
    let arguments: Vec<&str> = line.split_whitespace().collect();
    let major = nix::sys::stat::major(file.dev());
    let minor = nix::sys::stat::minor(file.dev());
    let inode = file.ino();
    arguments.contains(&format!("{major:02x}:{minor:02x}:{inode}").as_str())
        || arguments.contains(&process) && arguments.iter().any(|argument| argument.ends_with(&format!(":{inode}")))
}

impl ResponseStream {
    /// Returns the next response, or `None` after the final one.
    pub fn next_response(&mut self) -> Result<Option<Response>, ClientError> {
        if self.is_finished {
            return Ok(None);
        }
        self.read_line()?;
        let response = decode_response(&self.line)?;
        self.line.clear();
        if let Response::Progress { sentence: message, .. } = &response {
            self.waited_for.clone_from(message);
        }
        self.is_finished = response.ends_answer();
        Ok(Some(response))
    }

    /// Reads into `line` up to and including the next line feed.
    fn read_line(&mut self) -> Result<(), ClientError> {
        loop {
            self.arm_deadline()?;
            let arrived = match self.reader.fill_buf() {
                Ok([]) => return Err(self.connection_error(None)),
                Ok(arrived) => arrived,
                // `arm_deadline` checks the deadline on the next iteration.
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => continue,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(self.connection_error(Some(error))),
            };
            let end = arrived.iter().position(|&byte| byte == b'\n');
            let taken = end.map_or(arrived.len(), |end| end + 1);
            self.line.extend(arrived.iter().take(taken));
            self.reader.consume(taken);
            if self.line.len() > LINE_BYTES_MAX {
                return Err(DecodeError::TooLong { bytes: self.line.len() }.into());
            }
            if end.is_some() {
                return Ok(());
            }
        }
    }

    /// Sets the read timeout to the remaining time, or fails if the deadline has passed.
    fn arm_deadline(&self) -> Result<(), ClientError> {
        let Some((at, after)) = self.deadline else { return Ok(()) };
        let left = at.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(ClientError::Deadline { after, waited_for: self.waited_for.clone() });
        }
        self.reader.get_ref().set_read_timeout(Some(left)).map_err(|source| self.connection_error(Some(source)))
    }

    fn connection_error(&self, source: Option<io::Error>) -> ClientError {
        ClientError::Broken { waited_for: self.waited_for.clone(), source }
    }
}

/// Formats the request as a command line, for error messages.
fn describe_request(request: &Request) -> String {
    let target = request.resource.as_deref().unwrap_or("all");
    match request.volume {
        Some(volume) => format!("{} {target}/{volume}", request.verb),
        None => format!("{} {target}", request.verb),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::thread::JoinHandle;

    use shimai_control::decode_request;

    use super::*;

    /// Starts a mock daemon that reads one request and sends `lines`. The connection stays open until the thread's
    /// result is dropped.
    fn mock_daemon(lines: Vec<Vec<u8>>) -> (tempfile::TempDir, PathBuf, JoinHandle<(Request, UnixStream)>) {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let path = dir.path().join("control.sock");
        let listener = UnixListener::bind(&path).expect("the directory is writable");
        let handle = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("the test connects");
            let mut line = Vec::new();
            BufReader::new(&stream).read_until(b'\n', &mut line).expect("the test sends a request");
            for line in lines {
                stream.write_all(&line).expect("the test reads");
            }
            (decode_request(&line).expect("the test sends a request"), stream)
        });
        (dir, path, handle)
    }

    fn progress(message: &str) -> Response {
        Response::Progress { sentence: message.into(), percent: None, rate_bytes_per_s: None, seconds_left: None }
    }

    #[test]
    fn reply_is_read_up_to_the_final_response() {
        let lines = vec![encode(&progress("attaching")), encode(&Response::done())];
        let (_dir, path, handle) = mock_daemon(lines);
        let request = Request::new(Verb::Up, Some("data"));
        let mut replies = send_request(&path, request, Some(Duration::from_secs(10))).expect("the daemon listens");
        assert_eq!(replies.next_response().expect("a response arrives"), Some(progress("attaching")));
        assert_eq!(replies.next_response().expect("a response arrives"), Some(Response::done()));
        assert_eq!(replies.next_response().expect("the end"), None);
        let (seen, _stream) = handle.join().expect("the fake daemon does not panic");
        assert_eq!(seen.options.timeout_ms, Some(10_000), "the daemon receives the requested timeout");
    }

    #[test]
    fn timeout_error_names_the_last_progress_message() {
        let (_dir, path, handle) = mock_daemon(vec![encode(&progress("waiting for bravo"))]);
        let request = Request::new(Verb::Connect, Some("data"));
        let mut replies = send_request(&path, request, Some(Duration::from_millis(50))).expect("the daemon listens");
        replies.next_response().expect("a response arrives");
        let error = replies.next_response().expect_err("no further response arrives");
        assert_eq!(error.to_string(), "no reply within 0 s while waiting for: waiting for bravo");
        drop(handle.join());
    }

    #[test]
    fn broken_connection_and_absent_daemon_give_different_errors() {
        let (dir, path, handle) = mock_daemon(Vec::new());
        let mut replies = send_request(&path, Request::new(Verb::Down, None), None).expect("the daemon listens");
        drop(handle.join());
        let gone = replies.next_response().expect_err("the daemon is gone");
        assert_eq!(gone.to_string(), "the connection to shimaid broke while waiting for: down all");
        let absent = send_request(&dir.path().join("none.sock"), Request::new(Verb::Down, None), None);
        assert!(matches!(absent, Err(ClientError::Unreachable { .. })));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "it takes the lock as the daemon does")]
    fn client_waits_for_a_daemon_that_holds_its_lock_without_a_socket() {
        let (dir, path, handle) = mock_daemon(vec![encode(&Response::done())]);
        let lock = std::fs::File::create(dir.path().join("shimaid.lock")).expect("the directory is writable");
        lock.lock().expect("no other process holds the lock");
        writeln!(&lock, "{}", std::process::id()).expect("there is room");
        let elsewhere = path.with_extension("away");
        std::fs::rename(&path, &elsewhere).expect("the socket exists");
        let asking = std::thread::spawn({
            let path = path.clone();
            move || send_request(&path, Request::new(Verb::Up, None), None).map(|_| ())
        });
        clock::pause(Duration::from_millis(100));
        std::fs::rename(&elsewhere, &path).expect("the socket can be moved back");
        asking.join().expect("it does not panic").expect("the daemon listens");
        drop(handle.join());
    }

    #[test]
    fn lock_on_another_file_is_not_taken_for_the_daemon_lock() {
        let file = tempfile::tempfile().expect("there is room").metadata().expect("it is open");
        let device = file.dev();
        let inode = file.ino();
        let major = nix::sys::stat::major(device);
        let minor = nix::sys::stat::minor(device);
        let line = |process: u32, major: u64, inode: u64| {
            format!("3: FLOCK  ADVISORY  WRITE {process} {major:02x}:{minor:02x}:{inode} 0 EOF")
        };
        assert!(is_lock_of(&line(7, major, inode), &file, "9"));
        assert!(is_lock_of(&line(9, major + 1, inode), &file, "9"), "the device number may differ in /proc/locks");
        assert!(!is_lock_of(&line(7, major + 1, inode), &file, "9"));
        assert!(!is_lock_of(&line(9, major, inode + 1), &file, "9"));
    }
}
