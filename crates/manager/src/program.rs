//! Runs an external program with a timeout and captures its result: a resource agent, a fence agent or an alert.
//!
//! The program leads its own process group, and a timeout kills the whole group, so that its helpers do not outlive it
//! by accident. Output is kept up to a limit and read to the end, so that no writer blocks on a full pipe. A server
//! that the program leaves running is not waited for, even if it holds the pipes. The pipes stay readable for as long
//! as that server runs (`output`), also after the daemon has exited (`drain`).

mod drain;
mod output;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::{Instant, timeout_at};

use self::output::Capture;
pub(crate) use self::output::Label;

/// How long to keep reading the pipes after the program has exited. Its own output has arrived by then.
const LAST_WORDS: Duration = Duration::from_millis(100);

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
pub enum Ending {
    /// The program exited with this code.
    Exited(i32),
    /// The program was killed by this signal, not by the timeout.
    Signalled(i32),
    /// The program was killed because it timed out.
    TimedOut,
}

/// The result of running a program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// How the program ended.
    pub ending: Ending,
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
/// A description of the failure, unless the command exits with 0.
pub async fn run_line(line: &str, input: Vec<u8>, limit: Duration) -> Result<Vec<u8>, String> {
    let program = Program {
        path: "/bin/sh".into(),
        arguments: vec!["-c".into(), line.into()],
        environment: vec![("PATH".into(), "/usr/sbin:/usr/bin:/sbin:/bin".into())],
        input,
    };
    let how = match run(program, limit).await.map(|answer| (answer.ending, answer.output)) {
        Ok((Ending::Exited(0), output)) => return Ok(output),
        Ok((Ending::Exited(127), _)) => "is not installed".to_owned(),
        Ok((Ending::Exited(code), _)) => format!("exited with {code}"),
        Ok((Ending::Signalled(signal), _)) => format!("was killed by signal {signal}"),
        Ok((Ending::TimedOut, _)) => format!("did not exit within {limit:?}"),
        Err(error) => format!("cannot be run: {error}"),
    };
    Err(format!("`{line}` {how}"))
}

/// Runs a program, and kills it after `limit`.
///
/// # Errors
/// If it cannot be started.
pub async fn run(program: Program, limit: Duration) -> io::Result<Answer> {
    run_labelled(program, limit, None).await
}

/// As [`run`]. With a label, the program's output goes to the log too.
pub(crate) async fn run_labelled(program: Program, limit: Duration, label: Option<Label>) -> io::Result<Answer> {
    let begun = Instant::now();
    let (capture, [stdout, stderr]) = Capture::start(label)?;
    let mut command = Command::new(&program.path);
    command.args(&program.arguments).env_clear().envs(program.environment).current_dir("/");
    command.stdin(Stdio::piped()).stdout(stdout).stderr(stderr);
    let mut child = command.process_group(0).kill_on_drop(true).spawn()?;
    // The command holds the write ends of the pipes, and the output would never end.
    drop(command);
    let group = child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
    let stdin = child.stdin.take();
    let mut feed = Box::pin(async {
        if let Some(mut stdin) = stdin {
            // A program that does not read its input does not need it.
            let _ = stdin.write_all(&program.input).await;
        }
    });
    let deadline = begun + limit;
    let mut is_fed = false;
    let waited = timeout_at(deadline, async {
        loop {
            tokio::select! {
                status = child.wait() => break status,
                () = &mut feed, if !is_fed => is_fed = true,
            }
        }
    })
    .await;
    let ending = match waited {
        Ok(status) => {
            use std::os::unix::process::ExitStatusExt;
            let status = status?;
            status.code().map_or_else(|| Ending::Signalled(status.signal().unwrap_or_default()), Ending::Exited)
        }
        Err(_) => {
            if let Some(group) = group {
                let _ = killpg(group, Signal::SIGKILL);
            }
            child.wait().await?;
            Ending::TimedOut
        }
    };
    let [output, errors] = capture.finish(LAST_WORDS).await;
    Ok(Answer { ending, output, errors, took: begun.elapsed() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, input: &str, limit: Duration) -> Answer {
        let program = Program {
            path: "/bin/sh".into(),
            arguments: vec!["-c".into(), script.into()],
            environment: vec![("WORD".into(), "said".into()), ("PATH".into(), "/usr/bin:/bin".into())],
            input: input.into(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run(program, limit)).unwrap()
    }

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn program_gets_its_input_and_returns_output_and_status() {
        let answer = shell("cat; echo $WORD; echo oh >&2; exit 7", "in\n", LONG);
        assert_eq!(answer.ending, Ending::Exited(7));
        assert_eq!((&answer.output[..], &answer.errors[..]), (&b"in\nsaid\n"[..], &b"oh\n"[..]));
        assert_eq!(shell("kill -9 $$", "", LONG).ending, Ending::Signalled(9));
    }

    #[test]
    fn large_output_is_drained_and_truncated() {
        let answer = shell("head -c 3000000 /dev/zero; exit 3", &"x".repeat(3_000_000), LONG);
        assert_eq!((answer.ending, answer.output.len()), (Ending::Exited(3), output::OUTPUT_MAX));
    }

    #[test]
    fn timeout_kills_the_whole_process_group() {
        let answer = shell("sleep 1000 & echo $!; wait", "", Duration::from_millis(300));
        assert_eq!(answer.ending, Ending::TimedOut);
        let child = String::from_utf8(answer.output).unwrap();
        let deadline = Instant::now() + LONG;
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
        let answer = shell("sleep 30 & echo $!", "", LONG);
        assert_eq!(answer.ending, Ending::Exited(0));
        let server: i32 = String::from_utf8(answer.output).unwrap().trim().parse().unwrap();
        nix::sys::signal::kill(Pid::from_raw(server), Signal::SIGKILL).expect("it is still there");
        assert!(answer.took < Duration::from_secs(20));
    }

    /// `shell` drops its runtime, which closes the pipes as the daemon's exit does.
    #[test]
    fn background_process_keeps_printing_after_the_daemon_has_exited() {
        let folder = tempfile::tempdir().unwrap();
        let server = format!(
            "cd {} && until [ -e go ]; do sleep 0.05; done && head -c 300000 /dev/zero && head -c 300000 /dev/zero >&2 && touch done",
            folder.path().display()
        );
        assert_eq!(shell(&format!("({server}) &"), "", LONG).ending, Ending::Exited(0));
        std::fs::write(folder.path().join("go"), "").unwrap();
        let deadline = Instant::now() + LONG;
        while !folder.path().join("done").exists() {
            assert!(Instant::now() < deadline, "the process died or blocked while printing");
            shimai_io::clock::pause(Duration::from_millis(10));
        }
    }
}
