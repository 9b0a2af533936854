//! Health checks, which either pass or give a reason. The HTTP routes, `shimai check` and HAProxy's agent-check use
//! them.
//!
//! Invariant: an unknown state fails. A resource that is down or not responding fails every check about it.

use shimai_cluster::status::NodeState;
use shimai_control::status::ResourceStatus;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::view::NodeView;

/// A health check. `docs/reference/metrics.md` describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Health,
    Primary,
    ReadWrite,
    Replica,
    UpToDate,
    Promotable,
    Quorum,
    Liveness,
    Readiness,
}

/// Each check with its name and its pass condition. Names match Patroni's where it has the same check.
pub const NAMES: &[(Check, &str, &str)] = &[
    (Check::Health, "health", "the node is read-write, has quorum and runs the volume's services"),
    (Check::Primary, "primary", "the node is Primary and, in a cluster, holds the lease"),
    (Check::ReadWrite, "read-write", "the node is Primary, can reach up-to-date data, and I/O is not suspended"),
    (Check::Replica, "replica", "the node is a connected Secondary, and UpToDate or at most `lag` behind"),
    (Check::UpToDate, "uptodate", "this node's disks are UpToDate"),
    (Check::Promotable, "promotable", "the node is Primary, or promoting it cannot cause a second writer"),
    (Check::Quorum, "quorum", "the node has quorum, or is not in a cluster"),
    (Check::Liveness, "liveness", "the daemon and every resource thread respond"),
    (Check::Readiness, "readiness", "read-write or replica passes, and the daemon is not shutting down"),
];

impl Check {
    /// Returns the check with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        NAMES.iter().find(|(_, known, _)| *known == name).map(|(check, ..)| *check)
    }
}

/// The resource and the lag limit that a check applies to.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckScope<'a> {
    /// The resource to check. `None` means all resources configured for this node.
    pub resource: Option<&'a str>,
    /// The maximum amount that a replica may be out of sync.
    pub lag_bytes: Option<u64>,
}

/// The error for a `lag` value that is not a valid size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lag must be a number of bytes, kB, MB, GB or TB")]
pub struct LagError;

/// Parses a `lag` size into bytes. As in Patroni, units are powers of 1024.
///
/// # Errors
/// The text is not a size below 16 EiB.
pub fn lag_bytes(text: &str) -> Result<u64, LagError> {
    let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let unit = unit.to_ascii_lowercase();
    let unit = unit.strip_suffix("ib").or(unit.strip_suffix('b')).unwrap_or(&unit);
    let power = ["", "k", "m", "g", "t"].iter().position(|known| *known == unit).ok_or(LagError)?;
    digits.parse::<u64>().ok().and_then(|number| number.checked_mul(1 << (10 * power))).ok_or(LagError)
}

/// Returns the reason why a check fails, or `None` if it passes.
pub fn evaluate(view: &NodeView, check: Check, scope: CheckScope<'_>) -> Option<String> {
    let is_selected = |name: &&String| scope.resource.is_none_or(|only| only == *name);
    let no_quorum = || fail_unless(view.has_quorum(), "this node has no quorum");
    let unresponsive =
        || view.silent.iter().find(is_selected).map(|name| format!("{name}: its thread is not responding"));
    let resources = || {
        let mut selected = view.resources.iter().filter(|it| is_selected(&&it.name)).peekable();
        let down = || view.down.iter().find(is_selected).map(|name| format!("{name}: not up"));
        unresponsive()
            .or_else(down)
            .or_else(|| fail_unless(selected.peek().is_some(), "there is no such resource"))
            .or_else(|| {
                selected.find_map(|it| Some(format!("{}: {}", it.name, check_resource(it, check, scope.lag_bytes)?)))
            })
    };
    let only_votes = view.cluster.iter().flat_map(|it| &it.members).any(|it| it.name == view.node && it.is_arbiter);
    match check {
        Check::Quorum => no_quorum(),
        Check::Liveness => unresponsive(),
        Check::Readiness if view.is_ending => Some("the daemon is shutting down".into()),
        Check::Readiness if only_votes => no_quorum(),
        Check::Health => resources().or_else(no_quorum).or_else(|| missing_service(view, scope.resource)),
        _ => resources(),
    }
}

/// The result of [`Check::Readiness`] for one resource, without a search for its name.
pub(crate) fn is_ready(view: &NodeView, status: &ResourceStatus) -> bool {
    !view.is_ending && check_resource(status, Check::Readiness, None).is_none()
}

fn check_resource(status: &ResourceStatus, check: Check, lag_bytes: Option<u64>) -> Option<String> {
    let also = |check| check_resource(status, check, lag_bytes);
    let is_primary = status.role == Role::Primary;
    match check {
        Check::Primary => {
            fail_unless(is_primary, "Secondary").or_else(|| fail_unless(!status.lacks_lease, "the lease has expired"))
        }
        Check::Health | Check::ReadWrite => also(Check::Primary)
            .or_else(|| fail_unless(status.up_to_date_disks() > 0, "no UpToDate data is reachable"))
            .or_else(|| fail_unless(!status.suspended.any(), "I/O is suspended")),
        Check::Replica => fail_unless(!is_primary, "Primary").or_else(|| lag_failure(status, lag_bytes)),
        Check::UpToDate => (status.worst_disk() != DiskState::UpToDate).then(|| status.worst_disk().to_string()),
        Check::Readiness => also(if is_primary { Check::ReadWrite } else { Check::Replica }),
        Check::Promotable if is_primary => also(Check::Primary),
        Check::Promotable => fail_unless(!status.is_granted, "the cluster chooses the Primary")
            .or_else(|| {
                fail_unless(status.has_fencing, "without a `fencing` policy, a disconnected node can be promoted too")
            })
            .or_else(|| fail_unless(status.peers.iter().all(|peer| peer.role != Role::Primary), "the peer is Primary"))
            .or_else(|| also(Check::UpToDate)),
        Check::Quorum | Check::Liveness => None,
    }
}

fn lag_failure(status: &ResourceStatus, lag_bytes: Option<u64>) -> Option<String> {
    use ConnectionState as C;
    // Of several peers, only the Primary matters. Without a Primary, any connected peer does.
    let peers = &status.peers;
    let peer = peers.iter().max_by_key(|peer| (peer.role == Role::Primary, peer.connection >= C::Connected));
    let links = || peer.into_iter().flat_map(|peer| &peer.volumes);
    if links().map(|link| link.replication).min().is_none_or(|state| state < C::Connected) {
        return Some("not connected".into());
    }
    if peers.len() > 1 && status.volumes.iter().all(|volume| volume.client) {
        return fail_unless(status.up_to_date_disks() > 0, "no UpToDate data is reachable");
    }
    let is_asynchronous = status.is_multi_copy && peer.is_some_and(|peer| peer.protocol == Some('A'));
    // The lag is unknown until the bitmaps have been exchanged.
    let is_known = status.worst_disk() >= DiskState::Inconsistent
        && links().all(|link| !matches!(link.replication, C::WfBitMapT | C::StartingSyncT));
    match (lag_bytes, links().map(|link| link.out_of_sync_kib).sum::<u64>()) {
        (Some(most), kib @ 1..) if is_known => (kib > most / 1024).then(|| format!("{kib} KiB behind")),
        (_, 0) if is_asynchronous && status.worst_disk() == DiskState::Outdated => None,
        _ => check_resource(status, Check::UpToDate, None),
    }
}

fn missing_service(view: &NodeView, resource: Option<&str>) -> Option<String> {
    let cluster = view.cluster.as_ref()?;
    let here = &view.node;
    let volumes = cluster.volumes.iter().filter(|it| resource.is_none_or(|only| only == it.resource));
    volumes.flat_map(|it| &it.dependents).find_map(|name| {
        let lines = || cluster.services.iter().filter(|it| it.service.split(':').next() == Some(name));
        let has_failed = cluster.failures.iter().any(|it| it.service == *name && it.node == *here);
        let is_due = has_failed || lines().any(|it| it.next_nodes.contains(here));
        (is_due && !lines().any(|it| it.nodes.contains(here))).then(|| format!("{name} is not running on this node"))
    })
}

fn fail_unless(holds: bool, message: &str) -> Option<String> {
    (!holds).then(|| message.to_owned())
}

/// Returns the reply line for HAProxy's `agent-check`.
///
/// HAProxy keeps any state that a line omits, so each line says both whether the server is up and whether to use it. A
/// healthy Secondary is reported as in maintenance, not as down.
#[must_use]
pub fn agent_reply(view: &NodeView, resource: Option<&str>) -> String {
    let evaluate = |check| evaluate(view, check, CheckScope { resource, lag_bytes: None });
    let mut nodes = view.cluster.iter().flat_map(|cluster| &cluster.nodes);
    let is_leaving = view.is_ending || nodes.any(|node| node.name == view.node && node.state == NodeState::Standby);
    match (evaluate(Check::Health), evaluate(Check::Replica)) {
        (None, _) if is_leaving => "up drain\n".into(),
        (None, _) => "up ready 100%\n".into(),
        (Some(_), None) => "up maint\n".into(),
        (Some(why), Some(_)) => format!("ready down #{why}\n"),
    }
}
