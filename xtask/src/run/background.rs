//! Runs steps at a low priority while other steps run in the foreground.
//!
//! The output of a step goes to `target/steps/NAME.log`, where it can be followed, and is printed when its turn comes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;

use anyhow::{Context, Result};

const LOGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/steps");

/// How much processor time a background step gets beside other steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// Nice level 19.
    Low,
    /// `SCHED_IDLE`, which also yields to `Low`. Any other task preempts it at once, so a step that does no I/O can run
    /// beside the tests that need an idle machine.
    Idle,
}

impl Priority {
    /// A command that runs its further arguments with this priority.
    fn launcher(self) -> Command {
        let (program, arguments) = match self {
            Self::Low => ("nice", ["-n", "19"]),
            Self::Idle => ("chrt", ["--idle", "0"]),
        };
        let mut command = Command::new(program);
        command.args(arguments);
        command
    }
}

/// The result of a background step.
pub(super) struct StepResult {
    pub(super) status: ExitStatus,
    pub(super) output: Vec<u8>,
}

/// The background steps that have been started. Dropping it waits for the running ones and skips the queued ones.
#[derive(Default)]
pub(super) struct Background {
    results: BTreeMap<&'static str, Receiver<Result<StepResult>>>,
    threads: Vec<JoinHandle<()>>,
}

impl Background {
    /// Starts a thread that runs the commands one after the other and keeps their output.
    pub(super) fn start(&mut self, priority: Priority, commands: Vec<(&'static str, Command)>) {
        let mut queue = Vec::new();
        for (name, command) in commands {
            let (sender, receiver) = channel();
            self.results.insert(name, receiver);
            queue.push((name, command, sender));
        }
        self.threads.push(std::thread::spawn(move || {
            let _ = queue
                .iter()
                .try_for_each(|(name, command, sender)| sender.send(run(name, priority, command)).map_err(drop));
        }));
    }

    /// Waits for the named step. `None` if it was not started in the background.
    pub(super) fn wait_for(&mut self, name: &str) -> Option<Result<StepResult>> {
        Some(self.results.remove(name)?.recv().expect("the thread sends a result for each command"))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if !self.results.is_empty() {
            eprintln!("== waiting for the step that runs in the background");
        }
        self.results.clear();
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn run(step: &str, priority: Priority, command: &Command) -> Result<StepResult> {
    let path = format!("{LOGS}/{step}.log");
    let log =
        fs::create_dir_all(LOGS).and_then(|()| File::create(&path)).with_context(|| format!("cannot create {path}"))?;
    let mut launcher = priority.launcher();
    launcher.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => launcher.env(name, value),
            None => launcher.env_remove(name),
        };
    }
    launcher.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let status = launcher.status().with_context(|| format!("cannot run {launcher:?}"))?;
    Ok(StepResult { status, output: fs::read(&path)? })
}
