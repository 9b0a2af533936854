//! Replaces this daemon by the installed program, without moving or unmounting anything.
//!
//! ```text
//! check ─▶ announce to the cluster ─▶ start the successor, which waits ─▶ reply ─▶ pause ─▶ demote ─▶ down ─▶ exit
//! ```
//!
//! Up to the reply, a failure leaves everything as it was. After it, a step that fails or takes too long is skipped, and the next
//! daemon finds what a crash would leave.
//!
//! The successor is a new process and not an `exec`, because the kernel hands a ublk device on only after its server has exited. It
//! descends from this process, so it inherits the arguments, the environment, the limits and the cgroup.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use shimai_cluster::controller::REPLACEMENT_TIMEOUT;
use shimai_control::Response;
use shimai_control::private_request::ReplacementStep;
use shimai_engine::{ReplaceRefusal, ResumeRequest};
use shimai_io::watched::Watched;
use shimai_io::{clock, descriptor_limit};
use shimai_manager::agents::check_devices_outlive_daemon;
use shimai_model::Error;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, Role};
use shimai_model::time::Instant;
use shimai_replica::event::Command as ReplicaCommand;
use tokio::task::JoinSet;

use super::node::Node;
use crate::devices::resume::{self, HandedResource, Handover};
use crate::host::error::RequestError;
use crate::host::membership;
use crate::host::node::ShutdownPhase;
use crate::host::reply_sink::ReplySink;
use crate::resources::running::RunningResource;
use crate::resources::{nbd_ports, operate};

/// The time for each of the steps that wait for a program, a resource or its disks.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits for the end of standard input, which is this process's exit, and then runs the arguments under the same process id.
/// `systemctl reload` sends it SIGHUP meanwhile, and systemd would take a death by that signal for a clean stop.
const SUCCESSOR: &str =
    r#"trap '' HUP; read -r _; [ -z "$WATCHDOG_PID" ] || WATCHDOG_PID=$$; exec "$0" "$@" </dev/null"#;

/// Runs the script `$0` with the other arguments in the background, and prints its process id.
const DETACH: &str = r#"exec 3<&0; /bin/sh -c "$0" "$@" <&3 3<&- >&2 & echo $!"#;

/// The state of this daemon's replacement.
#[derive(Debug)]
pub(crate) struct Replacement {
    /// The path under which this program was started. An upgrade puts another file there.
    program: Option<PathBuf>,
    /// Locked during a request. It has the deadline once the replacement is certain.
    deadline: tokio::sync::Mutex<Option<Instant>>,
}

impl Replacement {
    pub(crate) fn new() -> Self {
        // Unlike `current_exe`, the first argument keeps a symbolic link that an upgrade may redirect.
        let named = std::env::args_os().next().map(PathBuf::from).filter(|path| path.components().count() > 1);
        let program = named.map_or_else(std::env::current_exe, std::path::absolute).ok();
        Self { program, deadline: tokio::sync::Mutex::default() }
    }

    /// The deadline, if this daemon is exiting in order to be replaced.
    pub(crate) async fn deadline(&self) -> Option<Instant> {
        *self.deadline.lock().await
    }
}

/// Handles one step of `replace-daemon`, `wait-resume` or `ready`.
pub(crate) async fn perform(node: &Arc<Node>, step: ReplacementStep, out: &ReplySink) -> Result<(), RequestError> {
    match step {
        ReplacementStep::Probe => Ok(()),
        ReplacementStep::Check => check(node).await.map(|_| ()),
        ReplacementStep::Start => operate::run_uncancellable(start(Arc::clone(node))).await,
        ReplacementStep::Ready => {
            super::readiness::check(node).await.map_err(|why| Error::new(why.to_string()).next("status").into())
        }
        ReplacementStep::Wait { resource } => {
            out.set_waiting_for("the new daemon to take over");
            if node.replacement.deadline().await.is_some() {
                // The client asks again when this daemon has exited.
                std::future::pending::<()>().await;
            }
            if resume::wait(node, resource.as_deref()).await? {
                out.send(Response::Text("the new daemon has taken over".to_owned())).await;
            }
            Ok(())
        }
    }
}

fn refusal(why: impl std::fmt::Display, next: Option<String>) -> RequestError {
    RequestError::Command(Error::new(format!("cannot replace the daemon: {why}")).with_next_line(next.as_deref()))
}

/// Checks everything that would keep the next daemon from continuing. Returns the program to start.
async fn check(node: &Arc<Node>) -> Result<&Path, RequestError> {
    if node.shutdown_phase.current() != ShutdownPhase::NotRequested || node.resumptions.is_running() {
        return Err(refusal(
            "it is shutting down, or is still taking over from the previous one",
            Some("wait-resume".into()),
        ));
    }
    if node.devices.is_in_pod() {
        return Err(refusal("it runs with --pod-mode; restart its pod instead", None));
    }
    if std::process::id() == 1 {
        return Err(refusal("it is the first process of a container, which would end with it", None));
    }
    if node.has_activated_sockets() {
        return Err(refusal("its NBD sockets come from socket activation, and cannot be passed on", None));
    }
    let program =
        node.replacement.program.as_deref().ok_or_else(|| refusal("the path of its program is unknown", None))?;
    check_program(program).await.map_err(|why| {
        refusal(
            format!("{} does not run with the same options, or is too old to take over: {why}", program.display()),
            None,
        )
    })?;
    check_devices_outlive_daemon(node.run_dir()).map_err(|why| refusal(why, None))?;
    nbd_ports::check_table(node).await.map_err(|why| refusal(why, None))?;
    for running in running_resources(node) {
        let name = running.name();
        let checked = tokio::time::timeout(STEP_TIMEOUT, check_resource(node, &running)).await;
        let result = checked.unwrap_or(Err(Obstacle::Unresponsive));
        result.map_err(|why| {
            refusal(format!("{name} could not continue: {why}"), Some(format!("why {name}", name = shell::quote(name))))
        })?;
    }
    match node.try_manager() {
        Some(manager) => {
            check_member(node, manager.consensus().listening())?;
            manager.check_replacement().await.map_err(|why| refusal(why, Some("cluster status".into())))?
        }
        None if membership::is_member(node) => {
            return Err(refusal("its cluster manager is not running", Some("status".into())));
        }
        None => {}
    }
    Ok(program)
}

/// Checks that the next daemon could start its manager. This one keeps its listeners when their addresses are removed.
fn check_member(node: &Node, mut addresses: Vec<SocketAddr>) -> Result<(), RequestError> {
    membership::MemberFile::read(node).map_err(|why| refusal(why, None))?;
    addresses.iter_mut().for_each(|address| address.set_port(0));
    super::check_any_address(addresses.into_iter()).map_err(|why| refusal(why, Some("help cluster readdress".into())))
}

pub(super) fn running_resources(node: &Node) -> Vec<Arc<RunningResource>> {
    node.names().iter().filter_map(|name| node.find(name)).collect()
}

fn own_arguments() -> impl Iterator<Item = OsString> {
    std::env::args_os().skip(1)
}

/// Why the installed program, or a running resource, prevents a replacement.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("it does not respond")]
    Unresponsive,
    #[error(transparent)]
    ProgramNotRun(#[from] std::io::Error),
    #[error("{}", .first_line.clone().unwrap_or_else(|| status.to_string()))]
    ProgramFailed { first_line: Option<String>, status: std::process::ExitStatus },
    #[error("it is StandAlone or has a detached disk, and the new daemon would connect or attach it")]
    Altered,
    #[error("it has options that are not in its configuration file; put them there and run `shimai adjust`")]
    Overrides,
    #[error("its peer runs kernel DRBD, so the cluster does not promote it again")]
    KernelPeer,
    #[error(
        "it has no peer, and the cluster hands only a replicated resource to the new daemon; stop it first, or restart the daemon"
    )]
    NoPeer,
    #[error(transparent)]
    Resource(#[from] RequestError),
    #[error(transparent)]
    Engine(ReplaceRefusal),
}

/// Has the program check this daemon's arguments, and the files that they name.
async fn check_program(program: &Path) -> Result<(), Obstacle> {
    let mut command = tokio::process::Command::new(program);
    command.args(own_arguments()).arg("--check-replacement").stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(STEP_TIMEOUT, command.output()).await.map_err(|_| Obstacle::Unresponsive)??;

    let first_line = String::from_utf8_lossy(&output.stderr).lines().next().map(str::to_owned);
    if output.status.success() { Ok(()) } else { Err(Obstacle::ProgramFailed { first_line, status: output.status }) }
}

/// The next daemon brings a resource up as its configuration file says, so nothing may differ from that on purpose.
async fn check_resource(node: &Node, running: &RunningResource) -> Result<(), Obstacle> {
    let name = running.name();
    let status = running.status().await?;
    let is_standalone = status.peers.iter().any(|peer| peer.connection == ConnectionState::StandAlone);
    if is_standalone || !operate::to_attach(running, &status).is_empty() {
        return Err(Obstacle::Altered);
    }
    if !running.overrides().is_empty() {
        return Err(Obstacle::Overrides);
    }
    if node.has_grants(name) == Some(false) && status.role == Role::Primary {
        return Err(Obstacle::KernelPeer);
    }
    let lacks_peer = status.peers.is_empty() && !running.is_multi_copy();
    if node.has_grants(name) == Some(true) && status.role == Role::Primary && lacks_peer {
        return Err(Obstacle::NoPeer);
    }
    let configuration = node.predecessors.configuration_of(name);
    let config = node.config(configuration.as_deref().and_then(Path::to_str));
    config.and_then(|config| node.resolve(&config, name))?;
    running.request_resume(ResumeRequest::Check).await?.map_err(Obstacle::Engine)
}

async fn start(node: Arc<Node>) -> Result<(), RequestError> {
    let mut certain = node.replacement.deadline.lock().await;
    let program = check(&node).await?;
    // The other members begin to wait after this moment, so they wait longer than the virtual IPs stay.
    let deadline = clock::now() + REPLACEMENT_TIMEOUT;
    let manager = node.try_manager();
    if let Some(manager) = &manager {
        manager.announce_replacement().await.map_err(|why| refusal(why, Some("cluster status".into())))?;
    }
    let successor = prepare_successor(&node, program, deadline).await.inspect_err(|_| {
        manager.iter().for_each(|manager| manager.cancel_replacement());
    })?;
    tracing::info!("replacing this daemon by {}, as process {}", program.display(), successor);
    // systemd then takes this process's exit for that of a worker, so the unit stays active and its dependents keep running.
    // It accepts no later keep-alive from this process.
    let _ = sd_notify::notify(&[NotifyState::Watchdog, NotifyState::MainPid(successor)]);
    *certain = Some(deadline);
    node.shutdown_phase.send_replace(ShutdownPhase::Started);
    Ok(())
}

async fn prepare_successor(node: &Node, program: &Path, deadline: Instant) -> Result<u32, RequestError> {
    let mut resources = BTreeMap::new();
    for running in running_resources(node) {
        let name = running.name();
        let status = tokio::time::timeout(STEP_TIMEOUT, running.status()).await;
        let is_primary = status.map_err(|_| refusal("a resource does not respond", None))??.role == Role::Primary;
        resources.insert(name.to_owned(), handed_resource(node, name, is_primary));
    }
    // systemd has sent SIGTERM meanwhile, and would be left with a running successor.
    if node.shutdown_phase.current() != ShutdownPhase::NotRequested {
        return Err(RequestError::ShuttingDown);
    }
    let started = Handover::new(deadline, resources).write(node.run_dir()).and_then(|()| spawn_successor(program));
    started.map_err(|source| {
        Handover::remove(node.run_dir());
        RequestError::System { action: "start the next daemon".into(), source }
    })
}

pub(super) fn handed_resource(node: &Node, name: &str, is_primary: bool) -> HandedResource {
    let configuration = node.predecessors.configuration_of(name).filter(|_| node.has_grants(name).is_none());
    HandedResource { configuration, is_primary }
}

/// Starts the process that becomes the next daemon, and returns its id. It is an orphan from the start, because systemd does not wait
/// for a main process that was not its child when it learned of it.
fn spawn_successor(program: &Path) -> std::io::Result<u32> {
    // The next daemon gives its agents the limit that it starts with.
    let limit = descriptor_limit::original().map(|limit| format!("ulimit -S -n {limit}; ")).unwrap_or_default();
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", DETACH, &(limit + SUCCESSOR)])
        .arg(program)
        .args(own_arguments())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut shell = command.spawn()?;
    // The successor's standard input must stay open until this process has exited.
    std::mem::forget(shell.stdin.take());
    String::from_utf8_lossy(&shell.wait_with_output()?.stdout).trim().parse().map_err(std::io::Error::other)
}

/// Ends all client connections without replies, and leaves the devices waiting.
pub(super) async fn pause(node: &Node) {
    node.devices.keep_for_successor();
    for_each_resource(node, |running| async move {
        drop(running.request_resume(|done| ResumeRequest::Pause("the daemon is being replaced", done)).await)
    })
    .await;
}

/// Ends this daemon's work so that the next one can continue it. A clean demotion saves the resync that follows a crash.
pub(crate) async fn hand_over(node: &Node, deadline: Instant) {
    pause(node).await;
    let manager = node.try_manager();
    if let Some(manager) = &manager {
        manager.release_for_replacement(deadline).await;
    }
    for_each_resource(node, |running| async move {
        if running.command(ReplicaCommand::StepDown).await.is_ok() {
            let _ = running.stop_gracefully().await;
        }
    })
    .await;
    if let Some(manager) = &manager {
        node.recovery.next_supervisor_id(&node.store_error);
        manager.stop().await;
    }
}

/// Runs `work` on all resources at once, for at most [`STEP_TIMEOUT`].
async fn for_each_resource<F>(node: &Node, work: impl Fn(Arc<RunningResource>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let tasks: JoinSet<()> = running_resources(node).into_iter().map(work).collect();
    if tokio::time::timeout(STEP_TIMEOUT, tasks.join_all()).await.is_err() {
        tracing::warn!("a resource did not stop in time, so the next daemon recovers it as after a crash");
    }
}
