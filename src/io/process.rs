//! Runs external programs (agents, handlers, fence programs) with a timeout. Blocks the calling thread; not for the
//! data path.
//!
//! The program gets its own process group, and the whole group is killed at the deadline, so that no child continues a
//! half-finished action. Output is captured up to a limit. Output from a background child that outlives the program is
//! not waited for.
//!
//! Invariant: [`run`] returns soon after the program exits or its deadline passes, whatever its children or the kernel
//! do.
//!
//! There is no `pre_exec` hook, so the standard library uses `posix_spawn`. That shares memory with the parent until
//! exec, and so cannot disturb pages that the kernel is using for I/O.

use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::descriptor_limit;
use super::io_flusher::without_io_flusher;
use shimai_model::time::Instant;

/// How much of each output stream is kept. Agents print a few lines, metadata some kilobytes.
const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// How long output is waited for after the program has ended, whatever still arrives.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 3000 } else { 200 });

/// How long to wait for a killed program to exit. One that is blocked on an unresponsive device exits only when the
/// device responds.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// The upper limit of the growing interval at which a running program is polled.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(20);

/// A shell wrapper that runs a program with the descriptor limit `$0`. Some programs close every possible descriptor,
/// and others cannot use high numbers.
const WITH_LIMIT: &str = r#"ulimit -S -n "$0"; exec "$@""#;

/// Begins a program with the default OOM score. The daemon's protection is inherited, and must not extend to a database
/// that an agent starts.
const WITH_DEFAULT_OOM_SCORE: &str = r#"{ echo 0 >/proc/self/oom_score_adj; } 2>/dev/null; exec "$@""#;

/// The program to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    /// A program and its arguments.
    Arguments(Vec<OsString>),
    /// A line for `/bin/sh -c`.
    Shell(String),
}

/// A program to run, with its environment, input and timeout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The program to run.
    pub program: Program,
    /// Variables added to the inherited environment.
    pub environment: Vec<(OsString, OsString)>,
    /// Whether to inherit only `PATH` instead of the whole environment.
    pub clear_environment: bool,
    /// Bytes for its standard input.
    pub input: Vec<u8>,
    /// The working directory; `None` to inherit it.
    pub directory: Option<PathBuf>,
    /// The timeout after which the program is killed.
    pub deadline: Duration,
}

impl Command {
    /// A program with arguments, our environment and no input.
    #[must_use]
    pub fn new<A: Into<OsString>>(arguments: impl IntoIterator<Item = A>, deadline: Duration) -> Self {
        Self::of(Program::Arguments(arguments.into_iter().map(Into::into).collect()), deadline)
    }

    /// A line for the shell.
    #[must_use]
    pub fn shell(line: impl Into<String>, deadline: Duration) -> Self {
        Self::of(Program::Shell(line.into()), deadline)
    }

    /// Adds an environment variable for the child process.
    #[must_use]
    pub fn variable(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.environment.push((name.into(), value.into()));
        self
    }

    fn of(program: Program, deadline: Duration) -> Self {
        let environment = Vec::new();
        let input = Vec::new();
        Self { program, environment, clear_environment: false, input, directory: None, deadline }
    }
}

/// How a program ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The process exited with this code.
    Code(i32),
    /// The process was killed by this signal.
    Signal(i32),
    /// Killed at the deadline.
    Deadline,
}

/// The exit status and captured output of a program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessOutput {
    /// How the process ended.
    pub exit: Exit,
    /// What it wrote to its standard output.
    pub output: Vec<u8>,
    /// What it wrote to its standard error.
    pub errors: Vec<u8>,
}

impl ProcessOutput {
    /// Whether the program exited with code 0.
    #[must_use]
    pub fn is_success(&self) -> bool {
        self.exit == Exit::Code(0)
    }
}

/// A failure to start or wait for a program.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// The command has no program.
    #[error("the command is empty")]
    Empty,
    /// The program could not be started.
    #[error("{program}: cannot be started: {source}")]
    Start {
        /// The program's name.
        program: String,
        /// The OS error.
        source: io::Error,
    },
    /// Waiting for the program failed.
    #[error("cannot wait for {program}: {source}")]
    Watch {
        /// The program's name.
        program: String,
        /// The OS error.
        source: io::Error,
    },
}

/// Runs a program to its end or to its deadline.
///
/// # Errors
/// It could not be started. A program that fails is no error but a [`ProcessOutput`].
pub fn run(command: &Command) -> Result<ProcessOutput, ProcessError> {
    let (mut prepared, program) = prepare(command)?;
    let deadline = super::clock::now() + command.deadline;
    let started_at = connect(&mut prepared, &command.input)
        .and_then(|streams| Ok((without_io_flusher(|| prepared.spawn())?, streams)));
    // `prepared` holds the child's ends of the pipes. While they stay open here, the output never reaches EOF.
    drop(prepared);
    let (child, [output, errors]) = match started_at {
        Ok(started_at) => started_at,
        Err(source) => return Err(ProcessError::Start { program, source }),
    };
    let status = wait_or_kill(child, deadline).map_err(|source| ProcessError::Watch { program, source })?;
    let exit = match status {
        None => Exit::Deadline,
        Some(status) => match (status.code(), status.signal()) {
            (Some(code), _) => Exit::Code(code),
            (None, signal) => Exit::Signal(signal.unwrap_or(0)),
        },
    };
    let deadline = super::clock::now() + OUTPUT_TIMEOUT;
    Ok(ProcessOutput { exit, output: collect(&output, deadline), errors: collect(&errors, deadline) })
}

fn prepare(command: &Command) -> Result<(std::process::Command, String), ProcessError> {
    let shell = |line: &String| vec![OsString::from("/bin/sh"), "-c".into(), line.into()];
    let arguments = match &command.program {
        Program::Arguments(arguments) => arguments.clone(),
        Program::Shell(line) => shell(line),
    };
    let arguments = with_descriptor_limit(arguments, descriptor_limit::original());
    let arguments = if is_protected_from_oom_killer() { with_default_oom_score(arguments) } else { arguments };
    let (program, rest) = arguments.split_first().ok_or(ProcessError::Empty)?;
    let mut prepared = std::process::Command::new(program);
    prepared.args(rest).process_group(0);
    if command.clear_environment {
        prepared.env_clear();
        prepared.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    }
    prepared.envs(command.environment.iter().map(|(name, value)| (name, value)));
    if let Some(directory) = &command.directory {
        prepared.current_dir(directory);
    }
    Ok((prepared, program.to_string_lossy().into_owned()))
}

/// Wraps the command in a shell that sets the soft descriptor limit, if one is given.
fn with_descriptor_limit(arguments: Vec<OsString>, descriptors: Option<u64>) -> Vec<OsString> {
    match descriptors {
        Some(limit) if !arguments.is_empty() => {
            let shell = ["/bin/sh", "-c", WITH_LIMIT, &limit.to_string()].map(OsString::from);
            shell.into_iter().chain(arguments).collect()
        }
        _ => arguments,
    }
}

fn is_protected_from_oom_killer() -> bool {
    std::fs::read_to_string("/proc/self/oom_score_adj").is_ok_and(|adjustment| adjustment.starts_with('-'))
}

/// Wraps a command line so that the program does not inherit this process's OOM score adjustment.
fn with_default_oom_score(arguments: Vec<OsString>) -> Vec<OsString> {
    if arguments.is_empty() {
        return arguments;
    }
    ["/bin/sh", "-c", WITH_DEFAULT_OOM_SCORE, "sh"].map(OsString::from).into_iter().chain(arguments).collect()
}

/// Waits for the child; `None` if it had to be killed.
fn wait_or_kill(mut child: Child, deadline: Instant) -> io::Result<Option<ExitStatus>> {
    if let Some(status) = wait_until(&mut child, deadline)? {
        return Ok(Some(status));
    }
    kill_group(&mut child);
    if wait_until(&mut child, super::clock::now() + KILL_TIMEOUT)?.is_none() {
        // If no thread can be started, the child stays a zombie until this process exits, which is harmless.
        let _ = thread::Builder::new().name("reaper".to_owned()).spawn(move || child.wait());
    }
    Ok(None)
}

/// Waits for the child's end; `None` if that has not come in time.
fn wait_until(child: &mut Child, deadline: Instant) -> io::Result<Option<ExitStatus>> {
    let mut interval = Duration::from_millis(1);
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        let left = deadline.since(super::clock::now());
        if left.is_zero() {
            return Ok(None);
        }
        super::clock::pause(interval.min(left));
        interval = (interval * 2).min(POLL_INTERVAL_MAX);
    }
}

fn kill_group(child: &mut Child) {
    // The child has not been reaped, so its process id, which is also its group id, cannot have been reused.
    if let Ok(process) = i32::try_from(child.id()) {
        let _ = killpg(Pid::from_raw(process), Signal::SIGKILL);
    }
    let _ = child.kill();
}

/// Sets up the program's standard streams, and returns receivers for stdout and stderr. Their threads start first, so a
/// program whose output cannot be read is never started.
fn connect(prepared: &mut std::process::Command, input: &[u8]) -> io::Result<[Receiver<Vec<u8>>; 2]> {
    let (stdin, our_stdin) = io::pipe()?;
    let (our_stdout, stdout) = io::pipe()?;
    let (our_stderr, stderr) = io::pipe()?;
    write_input(our_stdin, input.to_vec())?;
    let streams = [capture(our_stdout)?, capture(our_stderr)?];
    prepared.stdin(stdin).stdout(stdout).stderr(stderr);
    Ok(streams)
}

/// Reads a stream, so that a program is never stopped by a full pipe.
fn capture(mut stream: PipeReader) -> io::Result<Receiver<Vec<u8>>> {
    let (sender, receiver) = channel();
    let read = move || {
        let mut listener = Some(sender);
        let mut bytes_left = OUTPUT_BYTES_MAX;
        let mut buffer = [0; 8192];
        // Keep reading after the receiver is gone, or a background child would get SIGPIPE.
        while let Ok(count @ 1..) = stream.read(&mut buffer) {
            let piece = buffer[..count.min(bytes_left)].to_vec();
            bytes_left -= piece.len();
            listener = listener.filter(|listener| listener.send(piece).is_ok() && bytes_left > 0);
        }
    };
    thread::Builder::new().name("output".to_owned()).spawn(read)?;
    Ok(receiver)
}

/// Collects output until the deadline, the end of the stream, or the size limit.
fn collect(stream: &Receiver<Vec<u8>>, deadline: Instant) -> Vec<u8> {
    let mut output = Vec::new();
    // With no time left this still takes what is there, which is no more than the limit.
    while let Ok(piece) = stream.recv_timeout(deadline.since(super::clock::now())) {
        output.extend(piece);
    }
    output
}

/// Writes the input on a thread of its own: a program may answer before it has read everything, or never read.
fn write_input(mut stream: PipeWriter, input: Vec<u8>) -> io::Result<()> {
    if !input.is_empty() {
        thread::Builder::new().name("input".to_owned()).spawn(move || stream.write_all(&input))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG_TIMEOUT: Duration = Duration::from_secs(20);

    #[test]
    fn output_environment_input_and_code_arrive() {
        let mut command = Command::shell("cat; echo \"$WORD\" >&2; exit 7", LONG_TIMEOUT).variable("WORD", "hello");
        command.input = b"question".to_vec();
        let report = run(&command).unwrap();
        assert_eq!(report.exit, Exit::Code(7));
        assert_eq!((report.output.as_slice(), report.errors.as_slice()), (&b"question"[..], &b"hello\n"[..]));
        assert!(!report.is_success());
    }

    #[test]
    fn a_program_has_the_descriptors_that_it_is_given() {
        let arguments = ["/bin/sh", "-c", "ulimit -S -n; echo \"$@\"", "sh", "a b", "$c"].map(OsString::from);
        let report = run(&Command::new(with_descriptor_limit(arguments.into(), Some(77)), LONG_TIMEOUT)).unwrap();
        assert_eq!(String::from_utf8_lossy(&report.output), "77\na b $c\n");
    }

    #[test]
    fn a_program_does_not_inherit_the_oom_score_adjustment() {
        // Only a higher score can be set without privileges; it is inherited in the same way.
        let parent = ["/bin/sh", "-c", r#"echo 500 >/proc/self/oom_score_adj; exec "$@""#, "sh"].map(OsString::from);
        let child = with_default_oom_score(["cat", "/proc/self/oom_score_adj"].map(OsString::from).into());
        let report = run(&Command::new(parent.into_iter().chain(child), LONG_TIMEOUT)).unwrap();
        assert_eq!(String::from_utf8_lossy(&report.output), "0\n");
    }

    #[test]
    fn the_whole_group_is_killed_at_the_deadline() {
        let command = Command::shell("sleep 100 & echo $!; wait", Duration::from_secs(10));
        let report = run(&command).unwrap();
        assert_eq!(report.exit, Exit::Deadline);
        let grandchild: i32 = String::from_utf8(report.output).unwrap().trim().parse().unwrap();
        // Gone, or a zombie that waits for init; a busy kernel needs a moment for either.
        let state = || std::fs::read_to_string(format!("/proc/{grandchild}/stat")).unwrap_or_else(|_| ") Z".into());
        let deadline = super::super::clock::now() + LONG_TIMEOUT;
        while !state().contains(") Z") && super::super::clock::now() < deadline {
            super::super::clock::pause(Duration::from_millis(1));
        }
        assert!(state().contains(") Z"), "{}", state());
    }

    #[test]
    fn much_output_neither_blocks_nor_fills_memory() {
        let report = run(&Command::new(["head", "-c", "3000000", "/dev/zero"], LONG_TIMEOUT)).unwrap();
        assert!(report.is_success());
        assert_eq!(report.output.len(), OUTPUT_BYTES_MAX);
    }

    #[test]
    fn a_background_child_is_not_waited_for() {
        let began = super::super::clock::now();
        let report = run(&Command::shell("sleep 60 & echo done", LONG_TIMEOUT)).unwrap();
        assert_eq!(report.output, b"done\n");
        assert!(super::super::clock::now().since(began) < Duration::from_secs(40));
    }

    #[test]
    fn a_background_child_that_goes_on_writing_does_not_hide_the_end() {
        let began = super::super::clock::now();
        let talk = "for i in $(seq 600); do echo word; echo word >&2; sleep 0.05; done";
        let report = run(&Command::shell(format!("({talk}) & exit 7"), LONG_TIMEOUT)).unwrap();
        assert_eq!(report.exit, Exit::Code(7));
        assert!(super::super::clock::now().since(began) < Duration::from_secs(25));
    }

    /// The background child reaches the output limit at once, and keeps writing.
    #[test]
    fn output_beyond_the_limit_is_not_waited_for() {
        let began = super::super::clock::now();
        let report = run(&Command::shell("timeout 40 cat /dev/zero & sleep 1", LONG_TIMEOUT)).unwrap();
        assert!(report.is_success());
        assert_eq!(report.output.len(), OUTPUT_BYTES_MAX);
        assert!(super::super::clock::now().since(began) < Duration::from_secs(25));
    }

    #[test]
    fn a_missing_program_is_named_and_an_empty_command_refused() {
        let error = run(&Command::new(["/nowhere/agent"], LONG_TIMEOUT)).unwrap_err();
        assert!(error.to_string().contains("/nowhere/agent"));
        assert!(matches!(run(&Command::new(Vec::<OsString>::new(), LONG_TIMEOUT)), Err(ProcessError::Empty)));
    }

    #[test]
    fn death_by_signal_is_reported_as_a_signal() {
        assert_eq!(run(&Command::shell("kill -TERM $$", LONG_TIMEOUT)).unwrap().exit, Exit::Signal(15));
    }
}
