//! Runs the handlers that the replica requests, each on its own thread, with DRBD's environment and a timeout.
//!
//! A handler is a command for `/bin/sh -c`, run in its own process group. Like the kernel's helper, it gets a minimal
//! environment: `HOME`, `TERM`, `PATH`, `DRBD_*`, and the variables that shimai's tools need to find this daemon. Its
//! output goes to the log, but not its command line, which can contain a token.
//! The event loop never waits for it; its exit status arrives as a message. `events` clients
//! are notified of its start, and of its exit before the exit has any effect.
//!
//! `replica` decides when a handler runs and what its exit code means.

use std::net::SocketAddr;

use shimai_control::status::events::HandlerCall;
use shimai_control::status::{PeerStatus, ResourceStatus};
use shimai_io::process::{Command, Exit, run};
use shimai_model::ids::HandlerId;
use shimai_model::state::DiskState;
use shimai_replica::event::Event;
use shimai_replica::handler::Handler;
use tokio::sync::broadcast::Sender;

use super::handle::{Control, ResourceMailbox};
use super::specification::{HANDLER_TIMEOUT, ResourceSpec};
use super::{PoolImage, ResyncHook};

/// The `PATH` of handlers: that of the kernel's helper, preceded by the directories where `drbdadm` and `drbdsetup`
/// link to shimai.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/sbin:/usr/sbin:/bin:/usr/bin";

/// The wait status reported for a handler that could not be run: the shell's code for "command not found".
const NOT_RUN: u32 = 127 << 8;

/// Starts a handler. `Control::HandlerEnded` is posted when it exits, for any reason. If it cannot be started, this
/// returns the `HandlerEnded` event directly.
pub(super) fn start_handler(
    spec: &ResourceSpec,
    status: &ResourceStatus,
    mailbox: &ResourceMailbox,
    hook: Option<&ResyncHook>,
    id: HandlerId,
    handler: Handler,
    (volume, peer): (Option<usize>, Option<usize>),
) -> Option<Event> {
    let resource = spec.settings.name.clone();
    let failed = Some(Event::HandlerEnded { id, exit: None });
    let hook = hook.filter(|_| ResyncHook::HANDLERS.contains(&handler)).cloned();
    let text = spec.settings.handlers.get(&handler);
    if text.is_none() && hook.is_none() {
        return failed;
    }
    let command = text.map(|text| {
        let mut command = Command::shell(text, HANDLER_TIMEOUT);
        command.clear_environment = true;
        let mut variables = environment(spec, status, volume, peer);
        if matches!(handler, Handler::FencePeer | Handler::UnfencePeer) {
            variables.push(("UP_TO_DATE_NODES".to_owned(), format!("{:#010x}", up_to_date_nodes(status))));
        }
        command.environment = variables.into_iter().map(|(k, v)| (k.into(), v.into())).collect();
        tracing::info!(resource, "handler {} starts", handler.name());
        command
    });
    let call = start_event(spec, handler.name(), volume, peer);
    notify_event_clients(&spec.handler_calls, &call, None);
    let theirs = mailbox.clone();
    let calls = spec.handler_calls.clone();
    let start_call = call.clone();
    let name = resource.clone();
    let thread = std::thread::Builder::new().name("handler".to_owned());
    let started = thread.spawn(move || {
        let image = hook.map_or(Some(PoolImage::Absent), |hook| hook.run(&name, handler));
        if image == Some(PoolImage::Kept) {
            theirs.send_blocking(Control::PoolImageKept(id));
        }
        let exit = match image.is_some() {
            true => command.map_or(Some(Exit::Code(0)), |command| run_handler(&name, handler.name(), &command)),
            false => Some(Exit::Code(1)),
        };
        notify_event_clients(&calls, &start_call, Some(wait_status(exit)));
        theirs.send_blocking(Control::HandlerExited { id, exit: exit.and_then(exit_code) });
    });
    let error = started.err()?;
    tracing::error!(resource, "handler {}: cannot start a thread: {error}", handler.name());
    notify_event_clients(&spec.handler_calls, &call, Some(NOT_RUN));
    failed
}

/// Starts a handler that the replica does not know, and whose exit code has no effect.
pub(super) fn start_notification(spec: &ResourceSpec, status: &ResourceStatus, name: &'static str, text: &str) {
    let resource = spec.settings.name.clone();
    let calls = spec.handler_calls.clone();
    let call = start_event(spec, name, None, None);
    let mut command = Command::shell(text, HANDLER_TIMEOUT);
    command.clear_environment = true;
    command.environment =
        environment(spec, status, None, None).into_iter().map(|(k, v)| (k.into(), v.into())).collect();
    tracing::info!(resource, "handler {name} starts");
    let started = std::thread::Builder::new().name("handler".to_owned()).spawn(move || {
        notify_event_clients(&calls, &call, None);
        let exit = run_handler(&resource, name, &command);
        notify_event_clients(&calls, &call, Some(wait_status(exit)));
    });
    if let Err(error) = started {
        tracing::error!(resource = spec.settings.name, "handler {name}: cannot start a thread: {error}");
    }
}

/// Reports a successful call of a handler that is not configured. Kernel DRBD also calls its helper in that case, which
/// finds nothing to run and succeeds.
pub(super) fn report_unconfigured(
    spec: &ResourceSpec,
    handler: Handler,
    (volume, peer): (Option<usize>, Option<usize>),
) {
    let call = start_event(spec, handler.name(), volume, peer);
    notify_event_clients(&spec.handler_calls, &call, None);
    notify_event_clients(&spec.handler_calls, &call, Some(0));
}

/// Runs a handler to completion and logs its output. Returns `None` if it cannot be run.
fn run_handler(resource: &str, name: &str, command: &Command) -> Option<Exit> {
    if let Err(error) = shimai_io::configured_programs::check() {
        tracing::error!(resource, "handler {name}: {error}");
        return None;
    }
    let report = match run(command) {
        Ok(report) => report,
        Err(error) => {
            tracing::error!(resource, "handler {name}: {error}");
            return None;
        }
    };
    for line in [&report.output, &report.errors].into_iter().flat_map(|text| text.split(|byte| *byte == b'\n')) {
        if !line.is_empty() {
            tracing::info!(resource, "handler {name}: {}", String::from_utf8_lossy(line));
        }
    }
    match report.exit {
        Exit::Code(code) => tracing::info!(resource, "handler {name} exited with code {code}"),
        Exit::Signal(signal) => tracing::error!(resource, "handler {name} was killed by signal {signal}"),
        Exit::Deadline => {
            tracing::error!(resource, "handler {name} was killed after {} s", HANDLER_TIMEOUT.as_secs());
        }
    }
    Some(report.exit)
}

/// Returns the exit code for the replica, or `None` if the handler was killed.
fn exit_code(exit: Exit) -> Option<u8> {
    if let Exit::Code(code) = exit { u8::try_from(code).ok() } else { None }
}

/// Encodes a handler's exit as a `wait` status, for `events` clients.
fn wait_status(exit: Option<Exit>) -> u32 {
    match exit {
        Some(Exit::Code(code)) => code.cast_unsigned() << 8,
        Some(Exit::Signal(signal)) => signal.cast_unsigned(),
        Some(Exit::Deadline) => libc::SIGKILL.cast_unsigned(),
        None => NOT_RUN,
    }
}

/// Notifies any `events` clients of a handler's start or exit.
fn notify_event_clients(calls: &Sender<HandlerCall>, call: &HandlerCall, status: Option<u32>) {
    let _ = calls.send(HandlerCall { status, ..call.clone() });
}

/// Builds the event for a handler's start.
fn start_event(spec: &ResourceSpec, handler: &'static str, volume: Option<usize>, peer: Option<usize>) -> HandlerCall {
    let settings = &spec.settings;
    let volume = volume.and_then(|index| settings.volumes.get(index));
    let peer = peer.and_then(|index| settings.peers.get(index));
    HandlerCall {
        resource: settings.name.clone(),
        peer: peer.map(|peer| (peer.node_id.number(), peer.name.clone())),
        volume: volume.map(|volume| (volume.number.0, volume.minor)),
        handler,
        status: None,
    }
}

/// Builds a handler's environment variables. They describe `volume`, or list all volumes if it is `None`.
fn environment(
    spec: &ResourceSpec,
    status: &ResourceStatus,
    volume: Option<usize>,
    peer: Option<usize>,
) -> Vec<(String, String)> {
    let settings = &spec.settings;
    let volumes: Vec<_> =
        settings.volumes.iter().enumerate().filter(|(index, _)| volume.is_none_or(|only| only == *index)).collect();
    let disk = |index: usize| spec.backing.get(index).and_then(Option::as_ref).map(|paths| paths.data.display());
    let disk = |index: usize| disk(index).map_or_else(|| "none".to_owned(), |path| path.to_string());
    let list = |words: Vec<String>| words.join(" ");
    let mut found: Vec<(String, String)> = Vec::new();
    let mut put = |name: &str, value: String| found.push((name.to_owned(), value));
    put("HOME", "/".into());
    put("TERM", "linux".into());
    put("PATH", PATH.into());
    put("DRBD_RESOURCE", settings.name.clone());
    put("DRBD_CONF", spec.configuration.display().to_string());
    put("DRBD_MINOR", list(volumes.iter().map(|(_, volume)| volume.minor.to_string()).collect()));
    put("DRBD_VOLUME", list(volumes.iter().map(|(_, volume)| volume.number.to_string()).collect()));
    put("DRBD_LL_DISK", list(volumes.iter().map(|(index, _)| disk(*index)).collect()));
    for (index, volume) in &volumes {
        put(&format!("DRBD_MINOR_{}", volume.number), volume.minor.to_string());
        put(&format!("DRBD_BACKING_DEV_{}", volume.number), disk(*index));
    }
    if let Some(only) = volume {
        put("DRBD_BACKING_DEV", disk(only));
    }
    put("DRBD_MY_NODE_ID", settings.node_id.to_string());
    put(&format!("DRBD_NODE_ID_{}", settings.node_id), settings.node_name.clone());
    put("DRBD_PEERS", list(settings.peers.iter().map(|peer| peer.name.clone()).collect()));
    for peer in &settings.peers {
        put(&format!("DRBD_NODE_ID_{}", peer.node_id), peer.name.clone());
    }
    // With a single peer, a disk event can only concern that peer.
    let peer = peer.or((settings.peers.len() == 1).then_some(0));
    if let Some(status) = peer.and_then(|peer| status.peers.get(peer)) {
        put("DRBD_CSTATE", status.connection_name().into());
    }
    if let Some((peer, ends)) = peer.and_then(|peer| Some((settings.peers.get(peer)?, spec.peers.get(peer)?))) {
        put("DRBD_PEER", peer.name.clone());
        put("DRBD_PEER_NODE_ID", peer.node_id.to_string());
        put("DRBD_PEER_AF", family(ends.peer).into());
        put("DRBD_PEER_ADDRESS", ends.peer.ip().to_string());
        put("DRBD_MY_AF", family(ends.mine).into());
        put("DRBD_MY_ADDRESS", ends.mine.ip().to_string());
    }
    found.extend(spec.tool_environment.iter().cloned());
    found
}

/// Returns the bit mask, by node id, of the nodes that may become Primary while the others are fenced. As in DRBD, this
/// node is always included, even if its disk is only Consistent, because fencing scripts refuse to act for a node that
/// is not.
fn up_to_date_nodes(status: &ResourceStatus) -> u32 {
    let is_up_to_date = |peer: &&PeerStatus| peer.volumes.iter().all(|volume| volume.peer_disk == DiskState::UpToDate);
    status.peers.iter().filter(is_up_to_date).fold(1 << status.node_id, |nodes, peer| nodes | 1 << peer.node_id)
}

fn family(address: SocketAddr) -> &'static str {
    if address.is_ipv4() { "ipv4" } else { "ipv6" }
}

#[cfg(test)]
mod tests {
    use shimai_control::status::samples::second_volume;

    use super::*;

    #[test]
    fn handler_exit_maps_to_an_exit_code_and_a_wait_status() {
        let rows = [
            (Some(Exit::Code(0)), Some(0), 0),
            (Some(Exit::Code(7)), Some(7), 0x700),
            (Some(Exit::Signal(15)), None, 15),
            (Some(Exit::Deadline), None, 9),
            (None, None, 0x7f00),
        ];
        for (exit, code, status) in rows {
            assert_eq!((exit.and_then(exit_code), wait_status(exit)), (code, status), "{exit:?}");
        }
    }

    #[test]
    fn a_peer_is_up_to_date_if_all_its_disks_are() {
        let mut status = second_volume();
        (status.node_id, status.peers[0].node_id) = (31, 2);
        assert_eq!(up_to_date_nodes(&status), 0x8000_0004);
        status.peers[0].volumes[1].peer_disk = DiskState::Unknown;
        assert_eq!(up_to_date_nodes(&status), 0x8000_0000);
        status.volumes[0].disk = DiskState::Consistent;
        assert_eq!(up_to_date_nodes(&status), 0x8000_0000, "only the calling node is up to date");
    }
}
