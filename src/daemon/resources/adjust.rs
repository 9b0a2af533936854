//! `adjust`: computes the commands that bring the running resources in line with the configuration, then runs them.
//!
//! The plan is a pure function, computed before any change, so `--dry-run` shows exactly what would happen. Options
//! that can change online are changed while the peer stays connected (`replica::admin::adjust`). New addresses need a
//! reconnect. Changing disks or the set of volumes needs a down and up, which is refused while the resource is Primary
//! or managed by the cluster. Options that apply at attach are passed to the resource, and stay in the plan until the
//! disk is attached again. As in DRBD, resources that were removed from the configuration are left running.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use shimai_config::{Config, Peer, Resource, Rules, Volume};
use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_control::status::ResourceStatus;
use shimai_control::{Request, Response};
use shimai_engine::EngineError;
use shimai_io::tcp::StreamOptions;
use shimai_model::Error;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::event::Command;
use shimai_replica::refusal::Refusal;
use shimai_replica::settings::Settings;

use super::node::Node;
use super::running::{RunningResource, volumes};
use super::trial::TrialAdjust;
use super::{attach, generation_ids, multi_copy, operate};
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::resources::managed;
use crate::settings::{connections, settings, stream_options};

/// The timeout for reading a disk's metadata before a restart takes the running resource down.
const DISK_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// One step of an `adjust` plan.
#[derive(Clone, Debug, PartialEq, Eq)]
enum AdjustStep {
    /// Bring up the resource, which is not running.
    Up,
    /// Take the resource down and up, because the named setting cannot change online.
    Restart(&'static str),
    /// Disconnect, and reconnect with new addresses.
    Move,
    /// Change the options of the named sections online.
    Options(Vec<&'static str>),
    /// Change the named options of the checksums, which the end of every plan applies.
    Checksums(Vec<&'static str>),
    /// Set an option that takes effect at the next attach. Holds the volume's index and the option's name.
    Deferred(usize, &'static str),
    /// Attach the disk of the diskless volume with this index.
    Attach(usize),
    /// Connect, because the connection is StandAlone.
    Connect,
}

/// Displays a step as the equivalent command line.
struct StepDisplay<'a>(&'a AdjustStep, &'a Resource);

impl fmt::Display for StepDisplay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(step, resource) = self;
        let name = &resource.name;
        let number = |index: usize| resource.volumes.get(index).map_or(0, |volume| volume.number.0);
        match step {
            AdjustStep::Up => write!(f, "up {name}"),
            AdjustStep::Restart(what) => write!(f, "down {name} && up {name}    # {what}"),
            AdjustStep::Move => write!(f, "disconnect {name} && connect {name}    # addresses"),
            AdjustStep::Options(what) | AdjustStep::Checksums(what) => {
                write!(f, "adjust {name}    # {}", what.join(", "))
            }
            AdjustStep::Deferred(index, what) => {
                let number = number(*index);
                write!(f, "detach {name}/{number} && attach {name}/{number}    # {what}; not done by adjust")
            }
            AdjustStep::Attach(index) => write!(f, "attach {name}/{}", number(*index)),
            AdjustStep::Connect => write!(f, "connect {name}"),
        }
    }
}

/// Returns the steps that change the running resource to the wanted configuration.
fn plan(running: Option<(&Resource, &ResourceStatus)>, wanted: &Resource) -> Vec<AdjustStep> {
    let Some((now, status)) = running else { return vec![AdjustStep::Up] };
    if let Some(what) = needs_restart(now, wanted) {
        return vec![AdjustStep::Restart(what)];
    }
    let mut steps = Vec::from_iter(have_addresses_changed(now, wanted).then_some(AdjustStep::Move));
    let attached = attached(status, wanted);
    let changed = changed_options(now, wanted, &attached);
    if !changed.is_empty() {
        steps.push(AdjustStep::Options(changed));
    }
    for (index, volume) in wanted.volumes.iter().enumerate() {
        let is_deferred = now.volumes.get(index).is_some_and(|now| now.options.al_extents != volume.options.al_extents);
        match attached.contains(&index) {
            true if is_deferred => steps.push(AdjustStep::Deferred(index, "al-extents")),
            false if volume.disk.is_some() => steps.push(AdjustStep::Attach(index)),
            _ => {}
        }
    }
    if !have_addresses_changed(now, wanted)
        && status.peers.iter().any(|peer| peer.connection == ConnectionState::StandAlone)
    {
        steps.push(AdjustStep::Connect);
    }
    steps
}

/// Returns the indexes in `wanted` of the volumes whose disk is attached.
pub(crate) fn attached(status: &ResourceStatus, wanted: &Resource) -> Vec<usize> {
    let is_in_use = |volume: &Volume| {
        let found = status.volumes.iter().find(|status| status.number == volume.number.0);
        found.is_some_and(|status| status.disk != DiskState::Diskless)
    };
    (0..wanted.volumes.len()).filter(|&index| is_in_use(&wanted.volumes[index])).collect()
}

/// Returns a refusal if the configured size of an attached volume has changed. Both nodes must agree on a new size, so
/// it needs `resize`.
fn size_change_refusal(now: &Resource, status: &ResourceStatus, wanted: &Resource) -> Option<Refusal> {
    let attached = attached(status, wanted);
    let (now, wanted_volume) = attached.iter().find_map(|&index| {
        let now = now.volumes.get(index)?;
        let wanted = &wanted.volumes[index];
        (now.number == wanted.number && now.options.size_sectors != wanted.options.size_sectors)
            .then_some((now, wanted))
    })?;
    let size = |sectors| match sectors {
        0 => "not set".to_owned(),
        sectors => format!("{sectors} sectors"),
    };
    let before = size(now.options.size_sectors);
    let after = size(wanted_volume.options.size_sectors);
    let name = &wanted.name;
    let number = now.number;
    let message = format!(
        "the size of {name}/{number} cannot change while its disk is attached (it is {before}, the \
         configuration has {after}); nothing was changed"
    );
    Some(
        Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
            .next(format!("resize {name}/{number}", name = shell::quote(name))),
    )
}

/// Names the first changed setting that needs a restart of the resource, if any.
pub(crate) fn needs_restart(now: &Resource, wanted: &Resource) -> Option<&'static str> {
    let location = |volume: &Volume| {
        let Volume { number, minor, device_name, disk, meta, .. } = volume;
        (*number, *minor, device_name.clone(), disk.clone(), meta.clone())
    };

    let identity = |peer: &Peer| (peer.name.clone(), peer.node_id);
    let has_other_peers = match common_rules(now, wanted) {
        Rules::Pair => !now.peers.iter().map(identity).eq(wanted.peers.iter().map(identity)),
        Rules::MultiCopy => false,
    };
    let rows = [
        (now.me.node_id != wanted.me.node_id, "the node id"),
        (now.volumes.len() != wanted.volumes.len(), "the set of volumes"),
        (
            !now.volumes.iter().map(location).eq(wanted.volumes.iter().map(location)),
            "a volume's device, disk or metadata",
        ),
        (has_other_peers, "the set of peers"),
        (now.rules() != wanted.rules(), "whether it has a quorum"),
    ];
    rows.into_iter().find(|(is_changed, _)| *is_changed).map(|(_, what)| what)
}

/// Whether the addresses of a connection have changed.
pub(crate) fn have_addresses_changed(now: &Resource, wanted: &Resource) -> bool {
    let ends = |peer: &Peer| (peer.my_address.clone(), peer.address.clone());
    let has_moved = |peer: &Peer| now.peers.iter().any(|old| old.name == peer.name && ends(old) != ends(peer));
    match common_rules(now, wanted) {
        Rules::Pair => !now.peers.iter().map(ends).eq(wanted.peers.iter().map(ends)),
        // Peers come and go without a reconnect.
        Rules::MultiCopy => wanted.peers.iter().any(has_moved),
    }
}

/// The rules by which two definitions are compared: those of a pair, unless both have others.
fn common_rules(now: &Resource, wanted: &Resource) -> Rules {
    if now.rules() == wanted.rules() { now.rules() } else { Rules::Pair }
}

/// Returns the sections with changes that can be applied online. Options without effect do not count (`lint` reports
/// them), nor do options that a volume in `attached` applies only at its next attach.
fn changed_options(now: &Resource, wanted: &Resource, attached: &[usize]) -> Vec<&'static str> {
    let (Ok(before), Ok(after)) = (settings(now, [0; 32]), settings(wanted, [0; 32])) else {
        return Vec::new();
    };
    let volumes = || before.volumes.iter().zip(&after.volumes).enumerate();
    let net = before.peers != after.peers || streams(now) != streams(wanted);
    let disk = volumes().any(|(index, (before, after))| {
        let mut before = before.clone();
        (before.resync, before.split_brain_undo) = (after.resync, after.split_brain_undo);
        if attached.contains(&index) {
            before.al_extents = after.al_extents;
        }
        before != *after
    });
    let rates = volumes().any(|(_, (before, after))| before.resync != after.resync);
    let (quorum_action, quorum_handler) = match wanted.rules() {
        Rules::Pair => (false, false),
        Rules::MultiCopy => (
            now.options.on_no_quorum != wanted.options.on_no_quorum,
            now.handlers.get("quorum-lost") != wanted.handlers.get("quorum-lost"),
        ),
    };
    let options = before.suspend_without_data != after.suspend_without_data
        || quorum_action
        || volumes().any(|(_, (before, after))| before.split_brain_undo != after.split_brain_undo);
    let handlers = before.handlers != after.handlers || quorum_handler;
    let rows = [(net, "net"), (disk, "disk"), (rates, "resync"), (options, "options"), (handlers, "handlers")];
    rows.into_iter().filter(|(is_changed, _)| *is_changed).map(|(_, what)| what).collect()
}

/// Returns the socket options and the TLS setting of each peer connection.
fn streams(resource: &Resource) -> Vec<(StreamOptions, Option<bool>)> {
    resource.peers.iter().map(|peer| (stream_options(&peer.net), peer.net.is_tls_set.then_some(peer.net.tls))).collect()
}

/// Handles the `adjust` verb for one resource or for all.
pub(crate) async fn adjust(node: &Arc<Node>, request: &Request, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let config = Arc::new(node.config_of_request(request, request.resource.as_deref())?);
    let names = names(node, &config, request)?;
    let volume = request.volume;
    let trial = request.options.trial_seconds.map(|seconds| Duration::from_secs(seconds.into()));
    operate::for_each_locked(node, request, names, out, move |node, name, out| {
        let config = Arc::clone(&config);
        async move {
            let adjust_plan = plan_and_report(&node, &config, &name, volume, &out).await?;
            match trial.and_then(|trial_timeout| TrialAdjust::of(&node, &config, &adjust_plan, trial_timeout)) {
                Some(trial) => trial.run_locally(&out).await,
                None => run_plan(&node, &config, &adjust_plan, &out).await,
            }
        }
    })
    .await
}

/// Handles `adjust --dry-run`. It is read-only, so it does not take the per-resource lock.
pub(crate) async fn dry_run(node: &Node, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let config = node.config_of_request(request, request.resource.as_deref())?;
    let mut errors = Vec::new();
    for name in names(node, &config, request)? {
        let result = plan_and_report(node, &config, &name, request.volume, out).await;
        if request.resource.is_some() {
            return result.map(|_| ());
        }
        errors.extend(result.err().map(|error| (name, error)));
    }
    RequestError::of_several(errors)
}

pub(crate) fn names(node: &Node, config: &Config, request: &Request) -> Result<Vec<String>, RequestError> {
    match &request.resource {
        Some(name) => Ok(vec![name.clone()]),
        None => node.configured(config),
    }
}

/// A resource's running state, its wanted configuration, and the steps between them.
pub(crate) struct AdjustPlan {
    pub(crate) wanted: Resource,
    target: Settings,
    pub(crate) running: Option<(Arc<RunningResource>, ResourceStatus)>,
    steps: Vec<AdjustStep>,
}

impl AdjustPlan {
    /// Returns the steps as command lines.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.steps.iter().map(|step| StepDisplay(step, &self.wanted).to_string()).collect()
    }

    /// Refuses a plan that is known to fail, before any change is made.
    pub(crate) async fn validate(&self, node: &Node) -> Result<(), RequestError> {
        let name = &self.wanted.name;
        connections(&self.wanted)?;
        if self.wanted.peers.iter().any(|peer| peer.net.tls) && super::managed::link_tls(node, name).is_none() {
            return Err(EngineError::NoCertificates.into());
        }
        let of_cluster = |what: &str, advice: Advice| {
            let message = format!("{name} is managed by the cluster, {what}");
            Err(RequestError::Command(Error::new(message).advise(advice)))
        };
        match (self.steps.first(), managed::has_grants(node, name).await.is_some()) {
            (Some(AdjustStep::Up), true) => {
                of_cluster("which brings it up", Advice::cluster(&["resource", "enable", name]))
            }
            (Some(AdjustStep::Restart(what)), true) => of_cluster(
                &format!("and {what} can only change while it is down"),
                Advice::cluster(&["node", "standby", node.name()]),
            ),
            (Some(AdjustStep::Restart(what)), false) => {
                if self.wanted.is_multi_copy() {
                    multi_copy::check_management(node, name)?;
                }
                refuse_primary(name, what, self.running.as_ref().map(|(_, status)| status))?;
                refuse_unusable_disks(node, &self.wanted).await
            }
            _ => Ok(()),
        }
    }
}

/// Computes the `adjust` plan for one resource, and sends its steps to the client.
pub(crate) async fn plan_and_report(
    node: &Node,
    config: &Config,
    name: &str,
    volume: Option<u16>,
    out: &ReplySink,
) -> Result<AdjustPlan, RequestError> {
    let wanted = node.resolve(config, name)?;
    volumes(&wanted, volume)?;
    multi_copy::check_configuration(node, config, &wanted)?;
    // Refuse a `resync-after` cycle before making any change.
    node.refuse_resync_cycle(config, &wanted)?;
    let mut adjust_plan = compare(node, wanted).await?;
    if let Some((running, _)) = &adjust_plan.running {
        let changed = super::checksums::changed_options(&running.resource(), &adjust_plan.wanted);
        adjust_plan.steps.extend((!changed.is_empty()).then_some(AdjustStep::Checksums(changed)));
    }
    for line in adjust_plan.lines() {
        out.send(Response::Text(line)).await;
    }
    Ok(adjust_plan)
}

pub(crate) async fn compare(node: &Node, wanted: Resource) -> Result<AdjustPlan, RequestError> {
    let target = settings(&wanted, [0; 32])?;
    let running = match node.find(&wanted.name).filter(|running| !running.is_finished()) {
        Some(running) => {
            let status = running.status().await?;
            Some((running, status))
        }
        None => None,
    };
    let now = running.as_ref().map(|(running, status)| (running.resource(), status));
    let now = now.as_ref().map(|(resource, status)| (resource, *status));
    if let Some(refusal) = now.and_then(|(now, status)| size_change_refusal(now, status, &wanted)) {
        return Err(RequestError::Refused(refusal));
    }
    let steps = plan(now, &wanted);
    Ok(AdjustPlan { wanted, target, running, steps })
}

/// Validates the plan and runs its steps. It must run to completion, because between steps the resource matches neither
/// the old nor the new configuration.
pub(crate) async fn run_plan(
    node: &Node,
    config: &Config,
    adjust_plan: &AdjustPlan,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let AdjustPlan { wanted, target, running, steps } = adjust_plan;
    let name = &wanted.name;
    adjust_plan.validate(node).await?;
    for step in steps {
        out.set_waiting_for(StepDisplay(step, wanted).to_string());
        match (step, running) {
            (AdjustStep::Up, _) => operate::bring_up_as(node, config, wanted, out).await?,
            (AdjustStep::Restart(_), _) => {
                operate::bring_down(node, name, out).await?;
                operate::bring_up_as(node, config, wanted, out).await?;
            }
            (step, Some((running, status))) => {
                apply(running, step, wanted, target, &attached(status, wanted)).await?;
            }
            (_, None) => {}
        }
    }
    if let Some((running, _)) = running {
        running.set_overrides(Vec::new());
        if !running.is_finished() {
            super::automatic_options::apply(node, config, running)?;
            running.set_checksum_options(wanted)?;
        }
    }
    Ok(())
}

/// Refuses a restart while the resource is Primary. `adjust` must not demote a node as a side effect.
fn refuse_primary(name: &str, what: &str, status: Option<&ResourceStatus>) -> Result<(), RequestError> {
    match status {
        Some(status) if status.role == Role::Primary => {
            let message = format!("{what} can only change while {name} is down, and it is Primary");
            let refusal = Refusal::state(StateRefusal::DeviceInUse, message);
            Err(RequestError::Refused(refusal.advise(Advice::verb(ReplicaVerb::Secondary, name))))
        }
        _ => Ok(()),
    }
}

/// Refuses a restart if a wanted disk has no readable metadata, because it could not be attached afterwards.
async fn refuse_unusable_disks(node: &Node, wanted: &Resource) -> Result<(), RequestError> {
    for volume in wanted.volumes.iter().filter(|volume| volume.disk.is_some()) {
        let name = &wanted.name;
        let number = volume.number;
        let read_result = tokio::time::timeout(DISK_READ_TIMEOUT, generation_ids::read(volume)).await;
        let (code, message, is_missing) = match read_result {
            Ok(Ok(_)) => continue,
            Ok(Err(error)) => (error.code(), error.to_string(), error.is_missing()),
            Err(_) => {
                let message = format!("the disk of {name}/{number} is not responding");
                (ConfigurationRefusal::CannotOpenDisk, message, false)
            }
        };
        if is_missing && let Some(grown) = attach::grown_disk(name, volume, node.state_dir()).await {
            return Err(RequestError::Refused(grown));
        }
        let refusal = Refusal::configuration(code, format!("{message}; nothing was changed"));
        // Suggest `create-md` only if there is no metadata, because it would destroy any that exists.
        let next = is_missing
            .then(|| format!("create-md {name}/{number}    (if the disk is the right one)", name = shell::quote(name)));
        return Err(RequestError::Refused(next.into_iter().fold(refusal, Refusal::next)));
    }
    Ok(())
}

async fn apply(
    running: &RunningResource,
    step: &AdjustStep,
    wanted: &Resource,
    target: &Settings,
    attached: &[usize],
) -> Result<(), RequestError> {
    let connect = Command::Connect { discard_my_data: false, without_undo: false };
    match step {
        AdjustStep::Move => {
            running.command(Command::Disconnect { force: false }).await?;
            let applied = apply_options(running, wanted, target, attached).await;
            // Reconnect in any case. If the new addresses were rejected, this uses the old ones.
            applied.and(running.command(connect).await)
        }
        AdjustStep::Options(_) | AdjustStep::Deferred(..) => apply_options(running, wanted, target, attached).await,
        AdjustStep::Attach(volume) => running.attach(*volume, false).await,
        AdjustStep::Connect => running.command(connect).await,
        AdjustStep::Up | AdjustStep::Restart(_) | AdjustStep::Checksums(_) => Ok(()),
    }
}

/// Applies new options to the running resource. Restores the old connection settings if the resource refuses the
/// options.
pub(crate) async fn apply_options(
    running: &RunningResource,
    wanted: &Resource,
    target: &Settings,
    attached: &[usize],
) -> Result<(), RequestError> {
    let Settings { peers, volumes, handlers, suspend_without_data, .. } = target.clone();
    match running.rules() {
        Rules::Pair => {
            running.set_peer_addresses(connections(wanted)?).await?;
            let command = Command::Adjust { peers, volumes, handlers, suspend_without_data };
            if let Err(error) = running.command(command).await {
                running.set_peer_addresses(connections(&running.resource())?).await?;
                return Err(error);
            }
        }
        Rules::MultiCopy => {
            multi_copy::apply_peers(running, wanted).await?;
            running.command(Command::Adjust { peers: Vec::new(), volumes, handlers, suspend_without_data }).await?;
        }
    }
    running.on_options_accepted(wanted.clone(), attached);
    Ok(())
}

#[cfg(test)]
mod tests {
    use shimai_config::{MemoryFiles, OnNoData};
    use shimai_control::status::{PeerStatus, VolumeStatus};

    use super::*;

    fn resource(net: &str, disk: &str, port: u16) -> Resource {
        let text = format!(
            "resource data {{
                net {{ {net} }} disk {{ {disk} }}
                device minor 0; disk /dev/vg/data; meta-disk internal;
                on alpha {{ node-id 0; address 10.0.0.1:{port}; }}
                on bravo {{ node-id 1; address 10.0.0.2:7788; }}
            }}"
        );
        let config = Config::load("t.res", &MemoryFiles::single("t.res", text)).unwrap_or_else(|e| panic!("{e:?}"));
        config.resolve("data", "alpha").unwrap()
    }

    fn status(connection: &str, disk: DiskState) -> ResourceStatus {
        let find = |state: &&ConnectionState| state.name() == connection;
        let connection = *ConnectionState::ALL.iter().find(find).unwrap();
        let volume: VolumeStatus = serde_json::from_value(serde_json::json!({
            "number": 0, "minor": 0, "device": "/dev/drbd0", "disk": disk.name(), "size_sectors": 0
        }))
        .unwrap();
        let peer: PeerStatus = serde_json::from_value(serde_json::json!({
            "name": "bravo", "node_id": 1, "connection": connection.name(), "role": "Unknown"
        }))
        .unwrap();
        let sample = shimai_control::status::samples::pair();
        ResourceStatus { role: Role::Secondary, volumes: vec![volume], peers: vec![peer], ..sample }
    }

    #[track_caller]
    fn case(wanted: &Resource, connection: &str, disk: DiskState, expected: &[&str]) {
        let now = resource("", "", 7788);
        let status = status(connection, disk);
        let steps = plan(Some((&now, &status)), wanted);
        let shown: Vec<String> = steps.iter().map(|step| StepDisplay(step, wanted).to_string()).collect();
        assert_eq!(shown, expected);
    }

    #[test]
    fn plan_contains_only_the_differences() {
        let same = resource("", "", 7788);
        case(&same, "Connected", DiskState::UpToDate, &[]);
        case(&same, "WFConnection", DiskState::Diskless, &["attach data/0"]);
        case(&same, "StandAlone", DiskState::Diskless, &["attach data/0", "connect data"]);
        case(&resource("ping-int 3;", "", 7788), "Connected", DiskState::UpToDate, &["adjust data    # net"]);
        case(
            &resource("", "resync-rate 99M; al-extents 400;", 7788),
            "Connected",
            DiskState::UpToDate,
            &["adjust data    # resync", "detach data/0 && attach data/0    # al-extents; not done by adjust"],
        );
        case(
            &resource("", "al-extents 400;", 7788),
            "Connected",
            DiskState::Diskless,
            &["adjust data    # disk", "attach data/0"],
        );
        let flags = resource("tcp-cork no;", "on-io-error call-local-io-error; disk-timeout 3;", 7788);
        case(&flags, "Connected", DiskState::UpToDate, &["adjust data    # disk"]);
        case(
            &resource("", "on-io-error pass_on; size 8M;", 7788),
            "Connected",
            DiskState::Diskless,
            &["adjust data    # disk", "attach data/0"],
        );
    }

    #[test]
    fn size_change_is_refused_while_attached() {
        let now = resource("", "", 7788);
        let wanted = resource("", "size 8M;", 7788);
        let refusal = size_change_refusal(&now, &status("Connected", DiskState::UpToDate), &wanted).unwrap();
        let expected_message = "the size of data/0 cannot change while its disk is attached (it is not set, the configuration has \
             16384 sectors); nothing was changed";
        assert_eq!(refusal.sentence, expected_message);
        assert_eq!(size_change_refusal(&now, &status("Connected", DiskState::Diskless), &wanted), None);
        assert_eq!(size_change_refusal(&wanted, &status("Connected", DiskState::UpToDate), &wanted), None);
    }

    #[test]
    fn net_options_change_while_connected() {
        let steps = ["adjust data    # net", "connect data"];
        for net in ["protocol A;", "cram-hmac-alg sha1; shared-secret x;", "sndbuf-size 1M;", "rcvbuf-size 1M;"] {
            let wanted = resource(net, "", 7788);
            case(&wanted, "Connected", DiskState::UpToDate, &steps[..1]);
            case(&wanted, "StandAlone", DiskState::UpToDate, &steps);
        }
    }

    #[test]
    fn on_no_data_accessible_changes_online() {
        let mut wanted = resource("", "", 7788);
        wanted.options.on_no_data_accessible = OnNoData::SuspendIo;
        case(&wanted, "Connected", DiskState::UpToDate, &["adjust data    # options"]);
    }

    #[test]
    fn changed_addresses_need_a_reconnect() {
        let steps = ["disconnect data && connect data    # addresses"];
        case(&resource("", "", 7799), "Connected", DiskState::UpToDate, &steps);
        case(&resource("", "", 7799), "StandAlone", DiskState::UpToDate, &steps);
    }

    #[test]
    fn changed_peer_set_needs_a_restart() {
        let mut wanted = resource("", "", 7788);
        wanted.peers[0].name = "charlie".into();
        case(&wanted, "Connected", DiskState::UpToDate, &["down data && up data    # the set of peers"]);
        assert_eq!(plan(None, &resource("", "", 1)), [AdjustStep::Up]);
        let primary = ResourceStatus { role: Role::Primary, ..status("Connected", DiskState::UpToDate) };
        assert!(refuse_primary("data", "the node id", Some(&primary)).is_err());
    }
}
