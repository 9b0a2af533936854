//! The process that serves one mount over NBD. It is the same command line again, and outlives the command.
//!
//! Its standard output is a socket. It sends one line of JSON there, which says whether the source is open, and NBD follows. It ends
//! when that socket is closed.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind as IoErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{Bytes, BytesMut};
use nix::sys::prctl::set_name;
use nix::unistd::{dup2_stdin, dup2_stdout, setsid};
use serde::{Deserialize, Serialize};
use shimai_api::ApiError;
use shimai_nbd::{CommandKind, Export, ExportLookup, Limits, NbdErrno, Output, Reply, Session};

use super::overlay::Overlay;
use super::record::{Record, StateDirectory};
use super::source::{Found, Source};
use super::{MountArguments, snapshot};
use crate::arguments::Common;
use crate::storage::backups::to_api_error;

/// The variable that makes `mount` the server. Its value is the state directory.
const STATE_VARIABLE: &str = "SHIMAI_MOUNT_STATE";
/// How often an idle server maintains its source.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// The log is in memory, and a backup that has expired fails each read with another offset.
const LOGGED_ERRORS_MAX: usize = 20;
const RECEIVE_BYTES: usize = 256 << 10;

/// What the server says about an open source.
#[derive(Serialize, Deserialize)]
pub(super) struct Opened {
    pub(super) source: String,
    pub(super) warnings: Vec<String>,
}

/// The state directory, if this process is a server.
pub(super) fn own_state() -> Option<StateDirectory> {
    std::env::var_os(STATE_VARIABLE).map(|path| StateDirectory(path.into()))
}

/// Starts the server, and waits until it has opened the source. Returns its NBD connection.
pub(super) fn start(state: &StateDirectory) -> Result<(Opened, UnixStream)> {
    let (mut connection, served) = UnixStream::pair()?;
    // The server has the terminal and standard input until it has read the key.
    let spawned = Command::new("/proc/self/exe")
        .arg0("shimai-mount")
        .args(std::env::args_os().skip(1))
        .env(STATE_VARIABLE, &state.0)
        .stdout(OwnedFd::from(served))
        .stderr(state.append_to_error_log()?)
        .spawn();
    // It outlives this process, and its lock shows its end.
    drop(spawned.context("cannot start the process that serves the mount")?);
    let mut line = Vec::new();
    let mut byte = [0];
    while byte != *b"\n" {
        connection.read_exact(&mut byte).context("the process that serves the mount has ended unexpectedly")?;
        line.extend(byte);
    }
    Ok((serde_json::from_slice::<Result<Opened, ApiError>>(&line)??, connection))
}

/// The main function of the server.
pub(super) fn run(common: &Common, source: &Path, arguments: &MountArguments, state: &StateDirectory) -> Result<()> {
    // The name only helps to recognize the process.
    let _ = set_name(c"shimai-mount");
    let mut connection = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    let null = File::options().read(true).write(true).open("/dev/null")?;
    dup2_stdout(&null)?;
    let _lock = state.lock_for_server()?;
    let record = state.read()?.context("the mount has no record")?;
    let socket = std::path::absolute(common.socket())?;

    let warnings = RefCell::new(Vec::new());
    let warn = &|warning: &str| warnings.borrow_mut().push(warning.to_owned());
    let opened = Found::find(common, source, arguments, warn).and_then(|found| {
        // From here on, only the end of the connection ends this process, so that it can undo what it does.
        setsid()?;
        dup2_stdin(&null)?;
        // The working directory may be on a volume, which must be able to fail over.
        std::env::set_current_dir("/")?;
        Ok((found.description(), found.open(&socket, warn)?))
    });
    let report = opened.as_ref().map(|(source, _)| Opened { source: source.clone(), warnings: warnings.take() });
    let line = serde_json::to_string(&report.map_err(to_api_error))? + "\n";
    if let (Ok(()), Ok((_, source))) = (connection.write_all(line.as_bytes()), opened) {
        // An error also means that nbdfuse has ended.
        let _ = Server::new(source, state).serve(connection);
    }
    // `umount` repeats this, and reports its error.
    let _ = finish(&socket, state, &record);
    Ok(())
}

/// Detaches the snapshot of a mount that has ended, and then removes its state files.
pub(super) fn finish(socket: &Path, state: &StateDirectory, record: &Record) -> Result<()> {
    // The mounts of one snapshot share its attachment, so only the last one can end that.
    if let Some((volume, snapshot)) = record.snapshot.clone()
        && let Err(error) = snapshot::detach(socket, volume, snapshot)
        && !state.shares_snapshot(record)?
    {
        return Err(error);
    }
    state.remove()
}

struct Server<'a> {
    overlay: Overlay,
    state: &'a StateDirectory,
    logged: BTreeSet<String>,
}

impl ExportLookup for Server<'_> {
    fn exports(&self) -> Vec<Export> {
        Vec::new()
    }

    fn find(&self, name: &str) -> Option<Export> {
        Some(Export {
            name: name.to_owned(),
            description: String::new(),
            bytes: self.overlay.source.bytes(),
            read_only: false,
            block_bytes_min: 1,
            rotational: false,
            may_trim: false,
            may_write_zeroes: false,
            multi_conn: false,
            contexts: Vec::new(),
            refusal: None,
        })
    }
}

impl<'a> Server<'a> {
    fn new(source: Box<dyn Source>, state: &'a StateDirectory) -> Self {
        Self { overlay: Overlay::new(source), state, logged: BTreeSet::new() }
    }

    /// Performs one command after the other, until the client disconnects.
    fn serve(mut self, mut connection: UnixStream) -> io::Result<()> {
        connection.set_read_timeout(Some(IDLE_INTERVAL))?;
        let mut session = Session::new(Limits::default());
        let mut outputs = Vec::new();
        let mut input = vec![0; RECEIVE_BYTES];
        session.greeting(&mut outputs);
        loop {
            session.handle(&self, &mut outputs);
            if outputs.is_empty() {
                match connection.read(&mut input) {
                    Ok(0) => return Ok(()),
                    Ok(count) => session.push(Bytes::copy_from_slice(&input[..count])),
                    Err(error) if matches!(error.kind(), IoErrorKind::WouldBlock | IoErrorKind::Interrupted) => {
                        self.overlay.source.maintain();
                    }
                    Err(error) => return Err(error),
                }
            }
            for output in outputs.drain(..) {
                match output {
                    Output::Send(bytes) => connection.write_all(&bytes)?,
                    Output::Command(command) => {
                        let mut header = BytesMut::new();
                        let pieces = session.reply(command.slot, self.perform(command.kind), &mut header);
                        connection.write_all(&header)?;
                        pieces.iter().try_for_each(|piece| connection.write_all(piece))?;
                    }
                    Output::Close(_) => return Ok(()),
                    Output::Opened(_) | Output::StartTls => {}
                }
            }
        }
    }

    fn perform(&mut self, command: CommandKind) -> Reply {
        let result = match command {
            CommandKind::Read { offset, bytes } => {
                let mut data = vec![0; bytes as usize];
                self.overlay.read(offset, &mut data).map(|()| Reply::Data(vec![data.into()]))
            }
            CommandKind::Write { offset, payload, .. } => self.overlay.write(offset, &payload).map(|()| Reply::Done),
            CommandKind::Flush | CommandKind::Cache { .. } | CommandKind::Disconnect => Ok(Reply::Done),
            CommandKind::Trim { .. } | CommandKind::WriteZeroes { .. } | CommandKind::BlockStatus(_) => {
                Ok(Reply::Error(NbdErrno::ENOTSUP, String::new()))
            }
        };
        result.unwrap_or_else(|error| {
            self.log(format!("{error:#}"));
            Reply::Error(NbdErrno::EIO, String::new())
        })
    }

    fn log(&mut self, error: String) {
        // nbdfuse adds a line for each failed request, without its cause.
        let _ = std::fs::write(self.state.nbdfuse_log(), "");
        if self.logged.len() < LOGGED_ERRORS_MAX && !self.logged.contains(&error) {
            remark!("{error}");
            self.logged.insert(error);
        }
    }
}
