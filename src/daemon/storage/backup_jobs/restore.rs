//! Runs a restore as the commands that root would type: `resource disable`, `restore` and `resource enable`, or `volume create`.
//!
//! The restore is a child process with all checks of the command. As with a backup, the daemon never touches the location.

use std::collections::BTreeSet;
use std::env;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use shimai_api::view::BackupJobView;
use shimai_backup::Output;
use shimai_cluster::catalog;
use shimai_cluster::commands::ClusterCommand;
use shimai_manager::Progress;
use shimai_model::Error;
use shimai_model::advice::Advice;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::Command;

use super::Reporter;
use crate::host::membership;
use crate::storage::backups::WORKER_PROGRAM;
use crate::storage::node::Node;

/// The name of the child process. Under this name, the program runs its arguments as a command of `shimai`.
pub const RESTORE_WORKER: &str = "shimai-restore";

pub(super) async fn run(node: &Node, job: &BackupJobView, reporter: &Reporter) -> Result<(), Error> {
    let BackupJobView { volume, path, caller, .. } = job;
    if let Some(name) = &job.new_volume {
        return run_command(node, &["volume", "create", name, "--from-backup", path, "--no-mount"], reporter).await;
    }
    let state = membership::manager(node).await?.caught_up_state().await?;
    let services = BTreeSet::from_iter(catalog::active_services(&state, volume).into_iter().map(|(_, name)| name));
    drop(state);
    let overwrite = ["restore", "--yes", volume, path];
    if services.is_empty() {
        return run_command(node, &overwrite, reporter).await;
    }
    // The review refuses the first command, before anything has changed. The second only waits.
    change_services(node, caller, &["resource", "disable"], &services).await?;
    let names = Vec::from_iter(services.iter().map(String::as_str)).join(" ");
    reporter.say(format!("disabled for the restore: {names}"));
    let restored = async {
        change_services(node, caller, &["resource", "disable", "--wait"], &services).await?;
        run_command(node, &overwrite, reporter).await
    };
    let restored = restored.await;
    match change_services(node, caller, &["resource", "enable"], &services).await {
        Ok(()) => {
            reporter.say(format!("enabled again: {names}"));
            restored
        }
        Err(why) => {
            restored.unwrap_or_else(|error| reporter.say(error.to_string()));
            let enable = Vec::from_iter(["resource", "enable"].into_iter().chain(services.iter().map(String::as_str)));
            Err(Error::new(format!("the services stay disabled: {why}")).advise(Advice::cluster(&enable)))
        }
    }
}

async fn change_services(
    node: &Node,
    caller: &str,
    command: &[&str],
    services: &BTreeSet<String>,
) -> Result<(), Error> {
    let command = ClusterCommand::parse(command.iter().copied().chain(services.iter().map(String::as_str)));
    let manager = membership::manager(node).await?;
    let progress: Progress = Arc::new(drop);
    manager.execute(&command, caller, &progress).await.map(drop)
}

async fn run_command(node: &Node, arguments: &[&str], reporter: &Reporter) -> Result<(), Error> {
    match run_child(node, arguments, reporter).await {
        Ok(status) if status.success() => Ok(()),
        // The child has reported the cause.
        Ok(status) if status.code().is_some() => Err(Error::new("the restore has failed")),
        Ok(status) => Err(Error::new(format!("the process for the restore has ended unexpectedly: {status}"))),
        Err(error) => Err(Error::new(format!("cannot run the process for the restore: {error}"))),
    }
}

async fn run_child(node: &Node, arguments: &[&str], reporter: &Reporter) -> io::Result<ExitStatus> {
    let mut command = Command::new(WORKER_PROGRAM);
    command.arg0(RESTORE_WORKER).args(arguments).env_clear().envs(shimai_backup::environment());
    command.envs(env::vars_os().filter(|(name, _)| name == "PATH" || name == "TMPDIR"));
    command.env("SHIMAI_RUN_DIR", node.run_dir()).env("SHIMAI_NODE", node.name());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    let output = child.stdout.take().expect("it is piped");
    let errors = child.stderr.take().expect("it is piped");
    tokio::try_join!(report_lines(output, reporter), report_lines(errors, reporter))?;
    child.wait().await
}

/// A line is either the progress in JSON, or text for people.
async fn report_lines(pipe: impl AsyncRead + Unpin, reporter: &Reporter) -> io::Result<()> {
    let mut lines = BufReader::new(pipe).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        match serde_json::from_slice(&line) {
            Ok(Output::Percent(percent)) => reporter.progress(percent),
            _ => reporter.say(String::from_utf8_lossy(&line).into_owned()),
        }
    }
    Ok(())
}
