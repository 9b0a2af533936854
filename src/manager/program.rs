//! Runs an external program with a timeout and captures its result: a resource agent, a fence agent or an alert.
//!
//! The program leads its own process group, and a timeout kills the whole group, so that its helpers do not outlive it
//! by accident. Output is kept up to a limit and read to the end, so that no writer blocks on a full pipe. A server
//! that the program leaves running is not waited for, even if it holds the pipes. The pipes stay readable for as long
//! as that server runs (`output`), also after the daemon has exited (`drain`).

mod drain;
mod last_line;
mod output;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use shimai_io::shortage;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::last_line::LastLine;
pub(crate) use self::output::LogLabel;
use self::output::OutputCapture;

/// How long to keep reading the pipes after the program has exited. Its own output has arrived by then.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// A program to run, with its arguments, environment and input.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// The path of the executable.
    pub path: PathBuf,
    /// The arguments, without the program's name.
    pub arguments: Vec<OsString>,
    /// The complete environment. Nothing is inherited.
    pub environment: Vec<(OsString, OsString)>,
    /// The bytes for standard input.
    pub input: Vec<u8>,
}

/// How a program ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramExit {
    /// The program exited with this code.
    Exited(i32),
    /// The program was killed by this signal, not by the timeout.
    Signalled(i32),
    /// The program was killed because it timed out.
    TimedOut,
}

/// The result of running a program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramResult {
    /// How the program ended.
    pub ending: ProgramExit,
    /// The captured standard output.
    pub output: Vec<u8>,
    /// The captured standard error.
    pub errors: Vec<u8>,
    /// The program's running time.
    pub took: Duration,
}

/// Runs a shell command from the configuration, and returns its standard output.
///
/// # Errors
/// A description of the failure, unless the command exits with 0. It leaves out the arguments, which can contain a token.
pub async fn run_line(line: &str, input: Vec<u8>, limit: Duration) -> Result<Vec<u8>, String> {
    let program = Program {
        path: "/bin/sh".into(),
        arguments: vec!["-c".into(), line.into()],
        environment: vec![("PATH".into(), "/usr/sbin:/usr/bin:/sbin:/bin".into())],
        input,
    };
    let how = match run(program, limit).await.map(|result| (result.ending, result.output)) {
        Ok((ProgramExit::Exited(0), output)) => return Ok(output),
        Ok((ProgramExit::Exited(127), _)) => "is not installed".to_owned(),
        Ok((ProgramExit::Exited(code), _)) => format!("exited with {code}"),
        Ok((ProgramExit::Signalled(signal), _)) => format!("was killed by signal {signal}"),
        Ok((ProgramExit::TimedOut, _)) => format!("did not exit within {limit:?}"),
        Err(error) => format!("cannot be run: {error}"),
    };
    let line = line.split_whitespace().next().unwrap_or_default();
    Err(format!("`{line}` {how}"))
}

/// Runs a program, and kills it after `limit`.
///
/// # Errors
/// If it cannot be started.
pub async fn run(program: Program, limit: Duration) -> io::Result<ProgramResult> {
    run_labelled(program, limit, None).await
}

/// As [`run`], for a program that the cluster's configuration names.
pub(crate) async fn run_configured(program: Program, limit: Duration) -> io::Result<ProgramResult> {
    shimai_io::configured_programs::check()?;
    run(program, limit).await
}

/// As [`run`]. With a label, the program's output goes to the log too.
pub(crate) async fn run_labelled(
    program: Program,
    limit: Duration,
    label: Option<LogLabel>,
) -> io::Result<ProgramResult> {
    let started_at = Instant::now();
    let (capture, [stdout, stderr]) = OutputCapture::start(label).inspect_err(shortage::record_error)?;
    let mut command = Command::new(&program.path);
    command.args(&program.arguments).env_clear().envs(program.environment).current_dir("/");
    command.stdin(Stdio::piped()).stdout(stdout).stderr(stderr);
    let mut child = command.process_group(0).kill_on_drop(true).spawn().inspect_err(shortage::record_error)?;
    // The command holds the write ends of the pipes, and the output would never end.
    drop(command);
    let group = child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
    let stdin = child.stdin.take();
    let mut write_input = Box::pin(async {
        if let Some(mut stdin) = stdin {
            // A program that does not read its input does not need it.
            let _ = stdin.write_all(&program.input).await;
        }
    });
    let deadline = started_at + limit;
    let mut is_input_written = false;
    let waited = timeout_at(deadline, async {
        loop {
            tokio::select! {
                status = child.wait() => break status,
                () = &mut write_input, if !is_input_written => is_input_written = true,
            }
        }
    })
    .await;
    let ending = match waited {
        Ok(status) => {
            use std::os::unix::process::ExitStatusExt;
            let status = status?;
            status
                .code()
                .map_or_else(|| ProgramExit::Signalled(status.signal().unwrap_or_default()), ProgramExit::Exited)
        }
        Err(_) => {
            if let Some(group) = group {
                let _ = killpg(group, Signal::SIGKILL);
            }
            child.wait().await?;
            ProgramExit::TimedOut
        }
    };
    let [output, errors] = capture.finish(DRAIN_TIMEOUT).await;
    Ok(ProgramResult { ending, output, errors, took: started_at.elapsed() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, input: &str, limit: Duration) -> ProgramResult {
        let program = Program {
            path: "/bin/sh".into(),
            arguments: vec!["-c".into(), script.into()],
            environment: vec![("WORD".into(), "said".into()), ("PATH".into(), "/usr/bin:/bin".into())],
            input: input.into(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run(program, limit)).unwrap()
    }

    const LONG_TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn program_gets_its_input_and_returns_output_and_status() {
        let result = shell("cat; echo $WORD; echo oh >&2; exit 7", "in\n", LONG_TIMEOUT);
        assert_eq!(result.ending, ProgramExit::Exited(7));
        assert_eq!((&result.output[..], &result.errors[..]), (&b"in\nsaid\n"[..], &b"oh\n"[..]));
        assert_eq!(shell("kill -9 $$", "", LONG_TIMEOUT).ending, ProgramExit::Signalled(9));
    }

    #[test]
    fn large_output_is_drained_and_truncated() {
        let result = shell("head -c 3000000 /dev/zero; exit 3", &"x".repeat(3_000_000), LONG_TIMEOUT);
        assert_eq!((result.ending, result.output.len()), (ProgramExit::Exited(3), output::OUTPUT_MAX));
    }

    #[test]
    fn timeout_kills_the_whole_process_group() {
        let result = shell("sleep 1000 & echo $!; wait", "", Duration::from_millis(300));
        assert_eq!(result.ending, ProgramExit::TimedOut);
        let child = String::from_utf8(result.output).unwrap();
        let deadline = Instant::now() + LONG_TIMEOUT;
        loop {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.trim())).unwrap_or_default();
            if stat.is_empty() || stat.contains(") Z ") {
                break;
            }
            assert!(Instant::now() < deadline, "{stat}");
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_server_that_holds_the_pipes_is_not_waited_for() {
        let result = shell("sleep 30 & echo $!", "", LONG_TIMEOUT);
        assert_eq!(result.ending, ProgramExit::Exited(0));
        let server: i32 = String::from_utf8(result.output).unwrap().trim().parse().unwrap();
        nix::sys::signal::kill(Pid::from_raw(server), Signal::SIGKILL).expect("the server still runs");
        assert!(result.took < Duration::from_secs(20));
    }

    /// `shell` drops its runtime, which closes the pipes as the daemon's exit does.
    #[test]
    fn background_process_keeps_printing_after_the_daemon_has_exited() {
        let dir = tempfile::tempdir().unwrap();
        let server = format!(
            "cd {} && until [ -e go ]; do sleep 0.05; done && head -c 300000 /dev/zero && head -c 300000 /dev/zero >&2 && touch done",
            dir.path().display()
        );
        assert_eq!(shell(&format!("({server}) &"), "", LONG_TIMEOUT).ending, ProgramExit::Exited(0));
        std::fs::write(dir.path().join("go"), "").unwrap();
        let deadline = Instant::now() + LONG_TIMEOUT;
        while !dir.path().join("done").try_exists().unwrap() {
            assert!(Instant::now() < deadline, "the process died or blocked while printing");
            shimai_io::clock::pause(Duration::from_millis(10));
        }
    }
}
