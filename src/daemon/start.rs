//! The daemon's startup, main loop and shutdown. Only one daemon runs per run directory.

use std::fs::DirBuilder;
use std::io::{IsTerminal, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{AccessFlags, Pid, access, getppid};
use sd_notify::NotifyState;
use shimai_control::HANDOVER_FILE;
use shimai_engine::shared_port::SharedPort;
use shimai_io::files;
use shimai_io::task::spawn;
use shimai_io::{backend, descriptor_limit, exit_helper, listeners};
use shimai_model::text::printable;
use tokio::signal::unix::{SignalKind, signal};

use super::devices::{self, Devices};
use super::member;
use crate::host::arguments::Arguments;
use crate::host::certificates::Certificates;
use crate::host::instance_lock::take_instance_lock;
use crate::host::journald::{JournaldFormat, JournaldWriter};
use crate::host::log_fields::EscapedFields;
use crate::host::log_filter;
use crate::host::node::ShutdownPhase;
use crate::monitoring::telemetry;
use crate::node::Node;
use crate::resources::nbd_ports;
use crate::resources::operate;
use crate::transport::http::HttpServer;
use crate::transport::server;
use crate::{host, resources};

/// The delay before exit that lets the reply to `shutdown` reach the client.
const FINAL_REPLY_DELAY: Duration = Duration::from_millis(100);

/// Runs the daemon until it is told to end.
#[must_use]
pub fn run(arguments: Arguments) -> ExitCode {
    if arguments.check_replacement {
        return check_start(&arguments).map_or_else(|error| report(&error), |()| ExitCode::SUCCESS);
    }
    if arguments.pod_mode && std::process::id() == 1 {
        return host::init_process::run()
            .context("cannot run the daemon as a child process")
            .unwrap_or_else(|error| report(&error));
    }
    let filter = log_filter::from_environment();
    // A dedicated thread writes the log. A resource that blocked on a slow log would exceed its peer's timeouts.
    let journal = JournaldWriter::from_stderr();
    let is_journal = journal.is_some();
    let (lines, _writer) =
        journal.map_or_else(|| tracing_appender::non_blocking(std::io::stderr()), tracing_appender::non_blocking);
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(lines).with_target(false);
    // The log's reader may have exited, or its disk may be full. The subscriber would then write to standard error too,
    // and panic in whichever thread was logging.
    let log = log.log_internal_errors(false);
    let log = log.with_ansi(std::io::stderr().is_terminal());
    let _ =
        if is_journal { log.event_format(JournaldFormat).try_init() } else { log.fmt_fields(EscapedFields).try_init() };
    // The signal mask is inherited from the parent, and must not block termination signals.
    let _ = SigSet::all().thread_unblock();
    serve(arguments).map_or_else(|error| report(&error), |()| ExitCode::SUCCESS)
}

/// Checks what a daemon with these options reads at its start, so that a replacement closes nothing that works now.
fn check_start(arguments: &Arguments) -> anyhow::Result<()> {
    Certificates::of(arguments)?;
    HttpServer::check_files(arguments)?;
    prepare_state_dir(&arguments.state_dir)?;
    select_backend(arguments)
}

fn select_backend(arguments: &Arguments) -> anyhow::Result<()> {
    arguments.io_backend.into_iter().for_each(backend::prefer);
    // An arbiter has no data path.
    if !arguments.arbiter {
        backend::select().context("io_uring cannot be set up")?;
    }
    Ok(())
}

fn report(error: &anyhow::Error) -> ExitCode {
    let _ = writeln!(std::io::stderr(), "shimaid: {}", printable(&format!("{error:#}")));
    ExitCode::FAILURE
}

/// Creates the state directory with mode 0700, or checks that the existing one is writable.
fn prepare_state_dir(path: &Path) -> anyhow::Result<()> {
    let advice = || format!("the state directory {} cannot be used; choose another with --state-dir", path.display());
    DirBuilder::new().recursive(true).mode(0o700).create(path).with_context(advice)?;
    match access(path, AccessFlags::W_OK | AccessFlags::X_OK) {
        // A member reports this in its status, and starts its manager when the directory is writable again.
        Err(nix::errno::Errno::EROFS) if files::may_exist(&path.join("cluster")) => Ok(()),
        usable => usable.with_context(advice),
    }
}

/// Arranges for SIGTERM, and so a graceful shutdown, when the parent process exits.
fn exit_with_parent(parent: i32) -> anyhow::Result<()> {
    set_pdeathsig(Signal::SIGTERM).context("cannot watch the parent process")?;
    if getppid().as_raw() != parent {
        bail!("the parent process {parent} has already exited");
    }
    Ok(())
}

/// Like [`exit_with_parent`], for a daemon that has replaced that process's child.
fn exit_with_process(process: i32) -> anyhow::Result<()> {
    let watch = move || {
        while kill(Pid::from_raw(process), None) != Err(nix::errno::Errno::ESRCH) {
            shimai_io::clock::pause(Duration::from_millis(500));
        }
        let _ = kill(Pid::this(), Signal::SIGTERM);
    };
    std::thread::Builder::new()
        .name("parent".to_owned())
        .spawn(watch)
        .map(drop)
        .context("cannot watch the parent process")
}

fn serve(arguments: Arguments) -> anyhow::Result<()> {
    if arguments.no_programs {
        shimai_io::configured_programs::forbid();
    }
    crate::storage::pools::PoolLimits::new(&arguments).install();
    arguments.checksum_memory.into_iter().for_each(|mib| shimai_engine::set_checksum_cache_bytes(mib << 20));
    let activated_sockets = listeners::passed().context("the sockets of LISTEN_FDS cannot be used")?;
    match arguments.parent {
        Some(parent) if files::may_exist(&arguments.run_dir.join(HANDOVER_FILE)) && getppid().as_raw() != parent => {
            exit_with_process(parent)?
        }
        Some(parent) => exit_with_parent(parent)?,
        None => {}
    }
    // The default limit exists for programs that use `select`, and is too low for the clients of ten resources.
    if let Err(error) = descriptor_limit::raise() {
        tracing::warn!("cannot raise the limit of open files: {error}");
    }
    select_backend(&arguments)?;
    let name = match &arguments.node {
        Some(name) => name.clone(),
        None => nix::unistd::gethostname().context("cannot get the host name")?.to_string_lossy().into_owned(),
    };
    let certificates = Certificates::with_nbd_closed(&arguments)?;
    let (_instance_lock, listener) = take_instance_lock(&arguments.run_dir)?;
    prepare_state_dir(&arguments.state_dir)?;
    exit_helper::watch_threads().context("cannot start the control threads")?;
    let (name, unused_name) = match member::member_name::stored(&arguments.state_dir) {
        Some(stored) if stored != name => {
            tracing::warn!("this node has joined its cluster as {stored}, and keeps that name instead of {name}");
            (stored, Some(name))
        }
        _ => (name, None),
    };
    let is_up_wanted = arguments.up;
    tracing::info!("node {name}, run directory {}", arguments.run_dir.display());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("control")
        .thread_stack_size(shimai_cluster::commands::limits::STACK_BYTES)
        .enable_all()
        .build()
        .context("cannot start the control threads")?;
    runtime.spawn(shimai_io::task::boxed(shimai_io::task::keep_blocking_thread()));
    let shared_port =
        runtime.block_on(async { arguments.nbd_shared_listen.and_then(|address| SharedPort::open(address).ok()) });
    let shared_address = shared_port.as_ref().map(|port| port.address).or(arguments.nbd_shared_listen);
    let mut host = host::node::Node::new(arguments, name, certificates);
    host.unused_name = unused_name;
    let resources = resources::node::Node::new(host, activated_sockets, shared_address);
    let Arguments { device_front_end, device_timeout, pod_mode, .. } = *resources.arguments();
    let devices = Devices::new(device_front_end, Duration::from_secs(device_timeout), pod_mode)?;
    let node = super::node::assemble(resources, devices);
    runtime.block_on(resources::network_nbd::open(&node, shared_port));
    if !node.arguments().arbiter
        && let Err(problem) = node.config(None).and_then(|config| node.configured(&config))
    {
        tracing::warn!("nothing can be brought up yet: {problem}");
    }
    runtime.block_on(main_loop(node, listener, is_up_wanted))?;
    // A step of such a copy takes far less time than this, unless its disk hangs.
    let extend_timeout = || drop(sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(60_000_000)]));
    shimai_engine::offline::deleted_files::wait_for_deleted_files(extend_timeout);
    runtime.shutdown_timeout(Duration::from_secs(1));
    Ok(())
}

async fn main_loop(node: Arc<Node>, listener: OwnedFd, is_up_wanted: bool) -> anyhow::Result<()> {
    // It ends before the runtime, whose shutdown makes timers on other threads panic.
    let _panics = host::fatal::FatalPanics::begin();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut sighup = signal(SignalKind::hangup())?;
    let mut shutdown_phase = node.shutdown_phase.subscribe();
    let takeover = crate::devices::resume::prepare(&node).await;
    let http_server = HttpServer::open(&node).await;
    nbd_ports::reserve(&node).await;
    spawn(telemetry::export(Arc::clone(&node)));
    crate::resources::open_ports::warnings(&node).iter().for_each(|warning| tracing::warn!("{warning}"));
    spawn(crate::resources::storage_reports::publish(Arc::clone(&node)));
    spawn(crate::resources::thread_watch::run(Arc::clone(&node)));
    spawn(member::watchdog::run(Arc::clone(&node)));
    let _device_socket = devices::listen(Arc::clone(&node))?;
    crate::storage::forwarded_attachments::take_over(&node, takeover.is_planned);
    let manager_slot = node.manager.write().await;
    let server = spawn(server::serve(Arc::clone(&node), listener));
    if let Err(error) = member::start_supervised_in(&node, manager_slot).await {
        tracing::error!("this node cannot join its cluster: {error}");
    }
    member::unfinished_join::resume(&node);
    let _ = sd_notify::notify(&[NotifyState::Ready]);
    // A planned replacement keeps the resources that were up, and no others.
    let is_up_wanted = is_up_wanted && !takeover.is_planned;
    spawn(crate::devices::resume::run(Arc::clone(&node), takeover));
    if is_up_wanted {
        // Use a separate task, so that a hung disk cannot block a shutdown request.
        spawn(up_all(Arc::clone(&node)));
    }
    let mut is_pod_restart = false;
    loop {
        tokio::select! {
            _ = terminate.recv() => {
                is_pod_restart = node.devices.is_in_pod();
                break tracing::info!("shutting down: terminated");
            }
            _ = interrupt.recv() => break tracing::info!("shutting down: interrupted"),
            _ = shutdown_phase.wait_for(|shutdown_phase| *shutdown_phase != ShutdownPhase::NotRequested) => break tracing::info!("shutting down: requested by a command"),
            _ = sighup.recv() => on_sighup(&node, &http_server),
        }
    }
    if is_pod_restart {
        // A takeover that is still running could start no resource during a shutdown.
        member::pod_restart::prepare(&node).await;
    }
    node.shutdown_phase.send_replace(ShutdownPhase::Started);
    let deadline = node.replacement.deadline().await;
    if deadline.is_some() || is_pod_restart {
        crate::storage::forwarded_attachments::prepare_for_successor(&node).await;
        match deadline {
            Some(deadline) => member::replacement::hand_over(&node, deadline).await,
            None => member::pod_restart::hand_over(&node).await,
        }
        tokio::time::sleep(FINAL_REPLY_DELAY).await;
        // Dropping the node would wait for the thread of a resource whose disk hangs.
        std::mem::forget(node);
        return Ok(());
    }
    tokio::select! {
        () = member::hand_over(&node) => {}
        _ = terminate.recv() => tracing::warn!("terminated again: exiting without stopping the cluster's services"),
        _ = interrupt.recv() => tracing::warn!("interrupted again: exiting without stopping the cluster's services"),
    }
    devices::shut_down(&node).await;
    operate::stop_all(&node).await;
    node.shutdown_phase.send_replace(ShutdownPhase::Done);
    tokio::time::sleep(FINAL_REPLY_DELAY).await;
    server.abort();
    Ok(())
}

/// Handles SIGHUP by reloading the certificates and HTTP users. The daemon keeps running, because a closed terminal
/// must not interrupt the volumes' clients.
fn on_sighup(node: &Node, http_server: &HttpServer) {
    tracing::warn!(
        "SIGHUP: still serving; SIGTERM or `shimai shutdown` stops the daemon, and `shimai adjust` reloads the \
         configuration"
    );
    node.certificates.reload(node.arguments());
    http_server.reload();
}

async fn up_all(node: Arc<Node>) {
    if let Err(error) = operate::up_all(&node).await {
        tracing::error!("not everything is up: {error}");
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn state_directory_is_created_private_and_may_already_exist() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        for _ in 0..2 {
            prepare_state_dir(&path).unwrap();
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        }
    }

    #[test]
    fn unusable_state_directory_is_refused_with_advice() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, "").unwrap();
        for path in [path.clone(), path.join("below"), "/proc/shimai".into()] {
            let error = format!("{:#}", prepare_state_dir(&path).unwrap_err());
            assert!(error.contains(&path.display().to_string()) && error.contains("--state-dir"), "{error}");
        }
    }
}
