//! Renders the initial state and later changes, one line each, in the format of `drbdsetup events2`.
//!
//! ```text
//! exists connection name:data peer-node-id:1 conn-name:bravo connection:Connected role:Secondary
//! exists -
//! change connection name:data peer-node-id:1 conn-name:bravo connection:Connecting role:Unknown
//! call helper name:data peer-node-id:1 conn-name:bravo helper:fence-peer
//! response helper name:data peer-node-id:1 conn-name:bravo helper:fence-peer status:1792
//! ```
//!
//! A status is split into objects (resource, connection, device, peer-device, path), each with a fixed identity and
//! changing fields. Two statuses are compared object by object. Counters are printed on request, but they change
//! constantly, so they never trigger a line. Handlers are not objects: their lines report calls, not state differences.

use core::fmt;
use core::net::SocketAddr;
use std::collections::BTreeMap;

use shimai_model::state::{DiskState, Role};

use super::{PathStatus, PeerStatus, PeerVolumeStatus, ResourceStatus, VolumeStatus, yes_no};

/// Options that select the contents of event lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventOptions {
    /// Include counters.
    pub statistics: bool,
    /// Print all fields and counters on a change, not only the changed fields.
    pub full: bool,
    /// Print each state's previous value before its new value.
    pub diff: bool,
}

/// Returns an `exists` line for each object, followed by `exists -`.
#[must_use]
pub fn initial(resources: &[ResourceStatus], options: EventOptions) -> Vec<String> {
    let objects = objects(resources);
    let lines = objects.iter().map(|object| object.full_line("exists", None, options));
    lines.chain(["exists -".to_owned()]).collect()
}

/// Returns a line for each object that was created, changed or destroyed. Destroyed objects are listed in reverse
/// order, so the resource comes last.
#[must_use]
pub fn changes(before: &[ResourceStatus], after: &[ResourceStatus], options: EventOptions) -> Vec<String> {
    let (before, after) = (objects(before), objects(after));
    let (old, new) = (by_name(&before), by_name(&after));
    let gone = before.iter().rev().filter(|old| !new.contains_key(&*old.identity));
    let mut lines: Vec<String> = gone.map(|old| format!("destroy {}", old.identity)).collect();
    lines.extend(after.iter().filter_map(|new| match old.get(&*new.identity) {
        None => Some(new.full_line("create", None, options)),
        Some(old) => new.change(old, options),
    }));
    lines
}

/// Converts an event line to JSON. The first two words become `event` and `object`, and each `key:value` becomes a
/// string member.
#[must_use]
pub fn as_json(line: &str, time: &str) -> String {
    let mut words = line.split(' ');
    let heads = ["event", "object"].into_iter().zip(words.by_ref());
    let mut members: Vec<(&str, String)> = heads.map(|(key, word)| (key, word.to_owned())).collect();
    for word in words {
        match (word.split_once(':'), members.last_mut()) {
            (Some((key, value)), _) => members.push((key, value.to_owned())),
            // A path may contain spaces.
            (None, Some((_, value))) => value.extend([" ", word]),
            (None, None) => {}
        }
    }
    members.into_iter().chain([("time", time.to_owned())]).collect::<serde_json::Value>().to_string()
}

/// The start or exit of a handler. It is displayed as an `events2` line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandlerCall {
    /// The resource's name.
    pub resource: String,
    /// The node id and name of the affected peer.
    pub peer: Option<(u8, String)>,
    /// The number and minor of the affected volume. `None` means all volumes.
    pub volume: Option<(u16, u32)>,
    /// The handler's name in the configuration.
    pub handler: &'static str,
    /// The handler's `wait` status: 256 times the exit code, or a signal number. `None` when the handler starts.
    pub status: Option<u32>,
}

impl fmt::Display for HandlerCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = if self.status.is_some() { "response" } else { "call" };
        write!(f, "{action} helper name:{}", self.resource)?;
        if let Some((node_id, name)) = &self.peer {
            write!(f, " peer-node-id:{node_id} conn-name:{name}")?;
        }
        if let Some((number, minor)) = self.volume {
            write!(f, " volume:{number} minor:{minor}")?;
        }
        write!(f, " helper:{}", self.handler)?;
        self.status.map_or(Ok(()), |status| write!(f, " status:{status}"))
    }
}

/// An `events2` object: a resource, connection, device, peer-device or path.
struct Object {
    /// The object's type and the keys that identify it.
    identity: String,
    fields: Vec<Field>,
}

/// One or more related values that are always printed together. An empty field is not printed.
struct Field {
    text: String,
    is_counter: bool,
}

impl Object {
    /// Formats a line with all state fields, and with the counters if the options ask for them.
    fn full_line(&self, action: &str, old: Option<&Self>, options: EventOptions) -> String {
        let with_counters = options.statistics || options.full;
        self.line(action, old, options, |at| with_counters || !self.fields[at].is_counter)
    }

    /// Formats a `change` line relative to `old`. Returns `None` if no state field has changed.
    fn change(&self, old: &Self, options: EventOptions) -> Option<String> {
        // Both objects have the same fields at the same indexes.
        let changed = |at: usize| {
            let field = self.fields.get(at).filter(|field| !field.is_counter && !field.text.is_empty());
            field.is_some_and(|field| old.fields.get(at).is_none_or(|old| old.text != field.text))
        };
        if !(0..self.fields.len()).any(changed) {
            return None;
        }
        if options.full {
            return Some(self.full_line("change", Some(old), options));
        }
        let is_included = |at: usize| changed(at) || options.statistics && self.fields[at].is_counter;
        Some(self.line("change", Some(old), options, is_included))
    }

    fn line(
        &self,
        action: &str,
        old: Option<&Self>,
        options: EventOptions,
        is_included: impl Fn(usize) -> bool,
    ) -> String {
        let mut line = format!("{action} {}", self.identity);
        let included = self.fields.iter().enumerate().filter(|(at, field)| is_included(*at) && !field.text.is_empty());
        for (at, field) in included {
            line.push(' ');
            match options.diff && !field.is_counter {
                true => line.push_str(&field.since(old.and_then(|old| old.fields.get(at)))),
                false => line.push_str(&field.text),
            }
        }
        line
    }
}

/// The keys that `drbdsetup events2 --diff` prints without an arrow when their value is unchanged.
const ARROW_IF_CHANGED: [&str; 5] = ["backing_dev", "client", "open", "quorum", "peer-client"];

impl Field {
    /// Formats each value as `key:old->new`, as `drbdsetup events2 --diff` does.
    fn since(&self, old: Option<&Self>) -> String {
        let mut before = old.map_or("", |old| &old.text).split(' ');
        let words = self.text.split(' ').map(|word| {
            let was = before.next().and_then(|word| word.split_once(':')).map(|(_, was)| was);
            match word.split_once(':') {
                None | Some(("done", _)) => word.to_owned(),
                Some((key, value)) if was == Some(value) && ARROW_IF_CHANGED.contains(&key) => word.to_owned(),
                Some((key @ "promotion_score", value)) => format!("{key}:{}->{value}", was.unwrap_or("0")),
                Some((key, value)) => format!("{key}:{}->{value}", was.unwrap_or("UNKNOWN")),
            }
        });
        words.collect::<Vec<_>>().join(" ")
    }
}

fn state(text: String) -> Field {
    Field { text, is_counter: false }
}

fn counter(text: String) -> Field {
    Field { text, is_counter: true }
}

fn by_name(objects: &[Object]) -> BTreeMap<&str, &Object> {
    objects.iter().map(|object| (&*object.identity, object)).collect()
}

/// Returns all objects in DRBD's order, with resources sorted by name.
fn objects(resources: &[ResourceStatus]) -> Vec<Object> {
    let mut sorted: Vec<&ResourceStatus> = resources.iter().collect();
    sorted.sort_by(|a, b| a.name.cmp(&b.name));
    let mut objects = Vec::new();
    for status in sorted {
        let name = &status.name;
        objects.push(resource(status));
        objects.extend(status.peers.iter().map(|peer| connection(name, peer)));
        objects.extend(status.volumes.iter().map(|volume| device(name, volume)));
        for peer in &status.peers {
            objects.extend(peer.volumes.iter().map(|volume| peer_device(name, peer, volume)));
        }
        objects.extend(status.peers.iter().filter_map(|peer| Some(path(name, peer, peer.path?))));
    }
    objects
}

fn resource(status: &ResourceStatus) -> Object {
    let promotion = Promotion::of(status);
    Object {
        identity: format!("resource name:{}", status.name),
        fields: vec![
            state(format!("role:{}", status.role)),
            state(format!("suspended:{}", status.suspended.list())),
            // shimai has no such mode.
            state("force-io-failures:no".into()),
            counter(format!("write-ordering:{}", status.write_ordering)),
            state(format!("may_promote:{} promotion_score:{}", yes_no(promotion.may_promote), promotion.score)),
        ],
    }
}

fn connection(name: &str, peer: &PeerStatus) -> Object {
    Object {
        identity: format!("connection {}", connection_name(name, peer)),
        fields: vec![
            state(format!("connection:{}", peer.connection_name())),
            state(format!("role:{}", peer.role)),
            counter(format!(
                "congested:{} ap-in-flight:{} rs-in-flight:{}",
                yes_no(peer.congested),
                peer.ap_in_flight,
                peer.rs_in_flight
            )),
        ],
    }
}

fn connection_name(name: &str, peer: &PeerStatus) -> String {
    format!("name:{name} peer-node-id:{} conn-name:{}", peer.node_id, peer.name)
}

fn device(name: &str, volume: &VolumeStatus) -> Object {
    Object {
        identity: format!("device name:{name} volume:{} minor:{}", volume.number, volume.minor),
        fields: vec![
            state(format!("backing_dev:{}", volume.backing_dev.as_deref().unwrap_or("none"))),
            state(format!("disk:{} client:{}", volume.disk, yes_no(volume.client))),
            state(format!("open:{}", yes_no(volume.open))),
            // DRBD's quorum is never enabled: a configuration that asks for it is refused.
            state("quorum:yes".into()),
            counter(format!(
                "size:{} read:{} written:{} al-writes:{} bm-writes:{} upper-pending:{} lower-pending:{} al-suspended:no \
                 blocked:{}",
                volume.size_sectors / 2,
                volume.read_kib,
                volume.written_kib,
                volume.al_writes,
                volume.bm_writes,
                volume.upper_pending,
                volume.lower_pending,
                volume.blocked()
            )),
        ],
    }
}

fn peer_device(name: &str, peer: &PeerStatus, volume: &PeerVolumeStatus) -> Object {
    let done = volume.sync.map_or(String::new(), |sync| format!("done:{:.2}", sync.done_percent));
    let rate = volume.sync.map_or(String::new(), |sync| {
        let eta = sync.seconds_left.map_or("nan".into(), |seconds| seconds.to_string());
        format!("dbdt1:{:.2} eta:{eta}", sync.rate_kib_per_s as f64 / 1024.0)
    });
    Object {
        identity: format!("peer-device {} volume:{}", connection_name(name, peer), volume.number),
        fields: vec![
            state(format!("replication:{}", volume.replication_name())),
            state(format!("peer-disk:{} peer-client:no", volume.peer_disk)),
            state(format!("resync-suspended:{}", volume.resync_suspended.list())),
            state(done),
            counter(format!(
                "received:{} sent:{} out-of-sync:{} pending:{} unacked:{}",
                volume.received_kib, volume.sent_kib, volume.out_of_sync_kib, volume.pending, volume.unacked
            )),
            counter(rate),
        ],
    }
}

fn path(name: &str, peer: &PeerStatus, path: PathStatus) -> Object {
    let connection = connection_name(name, peer);
    Object {
        identity: format!("path {connection} local:{} peer:{}", end(path.this_host), end(path.remote_host)),
        fields: vec![state(format!("established:{}", yes_no(peer.is_connected())))],
    }
}

/// Formats an endpoint as family, address and port, with an IPv6 address in brackets.
fn end(address: SocketAddr) -> String {
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    format!("{family}:{address}")
}

/// This node's suitability as Primary, computed as in DRBD 9.
#[derive(Clone, Copy, Debug)]
pub struct Promotion {
    /// Whether UpToDate data is reachable and no node is Primary.
    pub may_promote: bool,
    /// The promotion score. Higher is better, and 0 means that no UpToDate data is reachable.
    pub score: usize,
}

impl Promotion {
    /// Computes `may_promote` and the score for the local node.
    #[must_use]
    pub fn of(status: &ResourceStatus) -> Self {
        let fewest = status.volumes.iter().map(|volume| replicas(status, volume)).min().unwrap_or(0);
        if fewest == 0 {
            return Self { may_promote: false, score: 0 };
        }
        let own = |disk: &[DiskState]| status.volumes.iter().filter(|volume| disk.contains(&volume.disk)).count();
        let has_disks =
            own(&[DiskState::UpToDate, DiskState::Consistent, DiskState::Inconsistent]) == status.volumes.len();
        let score = 10_000 * usize::from(has_disks) + 100 * own(&[DiskState::UpToDate]).min(99) + fewest.min(99);
        let has_primary = status.role == Role::Primary || status.peers.iter().any(|peer| peer.role == Role::Primary);
        Self { may_promote: !has_primary, score }
    }
}

/// Counts the reachable nodes, including this one, on which the volume is UpToDate.
fn replicas(status: &ResourceStatus, volume: &VolumeStatus) -> usize {
    let peers = status.peers.iter().filter_map(|peer| peer.volume(volume.number));
    let disks = peers.map(|peer| peer.peer_disk).chain([volume.disk]);
    disks.filter(|&disk| disk == DiskState::UpToDate).count()
}

#[cfg(test)]
mod tests {
    use shimai_model::state::ConnectionState;

    use super::super::samples::{pair, second_volume, syncing};
    use super::*;

    const PLAIN: EventOptions = EventOptions { statistics: false, full: false, diff: false };
    const STATISTICS: EventOptions = EventOptions { statistics: true, ..PLAIN };
    const FULL: EventOptions = EventOptions { full: true, ..PLAIN };
    const DIFF: EventOptions = EventOptions { diff: true, ..PLAIN };

    /// Returns the event lines that result from applying `change` to the `pair()` sample.
    fn between(options: EventOptions, change: impl Fn(&mut ResourceStatus)) -> Vec<String> {
        let mut after = pair();
        change(&mut after);
        changes(&[pair()], &[after], options)
    }

    #[test]
    fn initial_dump_lists_objects_in_drbd_order() {
        let expected = [
            "exists resource name:data role:Primary suspended:no force-io-failures:no may_promote:no \
             promotion_score:10102",
            "exists connection name:data peer-node-id:1 conn-name:bravo connection:Connected role:Secondary",
            "exists device name:data volume:0 minor:0 backing_dev:/dev/vg/data disk:UpToDate client:no open:yes \
             quorum:yes",
            "exists peer-device name:data peer-node-id:1 conn-name:bravo volume:0 replication:Established \
             peer-disk:UpToDate peer-client:no resync-suspended:no",
            "exists path name:data peer-node-id:1 conn-name:bravo local:ipv4:10.0.0.1:7789 peer:ipv6:[fd00::2]:7788 \
             established:yes",
            "exists -",
        ];
        assert_eq!(initial(&[pair()], PLAIN), expected);
        assert_eq!(initial(&[], PLAIN), ["exists -"]);
    }

    #[test]
    fn counters_are_positioned_as_in_drbdsetup() {
        let expected = [
            "exists resource name:data role:Primary suspended:no force-io-failures:no write-ordering:flush may_promote:no \
             promotion_score:10101",
            "exists connection name:data peer-node-id:1 conn-name:bravo connection:Connected role:Secondary congested:no \
             ap-in-flight:8 rs-in-flight:0",
            "exists device name:data volume:0 minor:0 backing_dev:/dev/vg/data disk:UpToDate client:no open:yes \
             quorum:yes size:1048576 read:12 written:34 al-writes:5 bm-writes:6 upper-pending:1 lower-pending:2 \
             al-suspended:no blocked:no",
            "exists peer-device name:data peer-node-id:1 conn-name:bravo volume:0 replication:SyncSource \
             peer-disk:Inconsistent peer-client:no resync-suspended:no done:18.60 received:7 sent:89 \
             out-of-sync:794704668 pending:3 unacked:4 dbdt1:39.53 eta:19622",
            "exists path name:data peer-node-id:1 conn-name:bravo local:ipv4:10.0.0.1:7789 peer:ipv6:[fd00::2]:7788 \
             established:yes",
            "exists -",
        ];
        assert_eq!(initial(&[syncing()], STATISTICS), expected);
        assert_eq!(initial(&[syncing()], FULL), expected);
    }

    #[test]
    fn a_change_names_the_object_and_what_is_new() {
        type Row = (fn(&mut ResourceStatus), &'static [&'static str]);
        let rows: [Row; 8] = [
            (|_| (), &[]),
            (
                |status| status.role = Role::Secondary,
                &["change resource name:data role:Secondary may_promote:yes promotion_score:10102"],
            ),
            (|status| status.suspended.no_data = true, &["change resource name:data suspended:no-data"]),
            (
                |status| {
                    let peer = &mut status.peers[0];
                    (peer.connection, peer.role) = (ConnectionState::WfConnection, Role::Unknown);
                    let volume = &mut peer.volumes[0];
                    (volume.replication, volume.peer_disk) = (ConnectionState::WfConnection, DiskState::Unknown);
                },
                &[
                    "change resource name:data may_promote:no promotion_score:10101",
                    "change connection name:data peer-node-id:1 conn-name:bravo connection:Connecting role:Unknown",
                    "change peer-device name:data peer-node-id:1 conn-name:bravo volume:0 replication:Off \
                     peer-disk:DUnknown peer-client:no",
                    "change path name:data peer-node-id:1 conn-name:bravo local:ipv4:10.0.0.1:7789 \
                     peer:ipv6:[fd00::2]:7788 established:no",
                ],
            ),
            (
                |status| (status.volumes[0].disk, status.volumes[0].backing_dev) = (DiskState::Diskless, None),
                &[
                    "change resource name:data may_promote:no promotion_score:1",
                    "change device name:data volume:0 minor:0 backing_dev:none disk:Diskless client:no",
                ],
            ),
            (|status| status.volumes[0].open = false, &["change device name:data volume:0 minor:0 open:no"]),
            (
                |status| status.peers[0].volumes[0].resync_suspended.user = true,
                &["change peer-device name:data peer-node-id:1 conn-name:bravo volume:0 resync-suspended:user"],
            ),
            (|status| status.volumes[0].written_kib += 4, &[]),
        ];
        for (change, expected) in rows {
            assert_eq!(between(PLAIN, change), expected);
        }
    }

    #[test]
    fn counters_are_printed_only_with_a_state_change() {
        let write = |status: &mut ResourceStatus| status.volumes[0].written_kib += 4;
        assert_eq!(between(STATISTICS, write), Vec::<String>::new());
        assert_eq!(between(FULL, write), Vec::<String>::new());
        let close = |status: &mut ResourceStatus| {
            write(status);
            status.volumes[0].open = false;
        };
        let counters = "size:1048576 read:12 written:38 al-writes:5 bm-writes:6 upper-pending:1 lower-pending:2 \
                        al-suspended:no blocked:no";
        let object = "change device name:data volume:0 minor:0";
        assert_eq!(between(STATISTICS, close), [format!("{object} open:no {counters}")]);
        let all = "backing_dev:/dev/vg/data disk:UpToDate client:no open:no quorum:yes";
        assert_eq!(between(FULL, close), [format!("{object} {all} {counters}")]);
    }

    #[test]
    fn diff_option_prints_previous_values() {
        let lines = between(DIFF, |status| {
            status.role = Role::Secondary;
            (status.volumes[0].disk, status.volumes[0].backing_dev) = (DiskState::Diskless, None);
        });
        let expected = [
            "change resource name:data role:Primary->Secondary may_promote:no->yes promotion_score:10102->1",
            "change device name:data volume:0 minor:0 backing_dev:/dev/vg/data->none disk:UpToDate->Diskless client:no",
        ];
        assert_eq!(lines, expected);
        let first = "exists resource name:data role:UNKNOWN->Primary suspended:UNKNOWN->no \
                     force-io-failures:UNKNOWN->no may_promote:UNKNOWN->no promotion_score:0->10102";
        assert_eq!(initial(&[pair()], DIFF)[0], first);
    }

    #[test]
    fn resync_progress_is_an_event_and_its_end_shows_as_state_changes() {
        let (mut more, object) = (syncing(), "change peer-device name:data peer-node-id:1 conn-name:bravo volume:0");
        more.peers[0].volumes[0].sync.as_mut().expect("a resync is running").done_percent = 18.71;
        assert_eq!(changes(&[syncing()], &[more.clone()], PLAIN), [format!("{object} done:18.71")]);
        more.peers[0].volumes[0].sync = None;
        assert_eq!(changes(&[syncing()], &[more], PLAIN), Vec::<String>::new());
        let end = changes(&[syncing()], &[pair()], PLAIN);
        assert_eq!(end[1], format!("{object} replication:Established peer-disk:UpToDate peer-client:no"));
    }

    #[test]
    fn objects_are_created_in_order_and_destroyed_in_reverse() {
        let actions = |lines: &[String]| -> Vec<String> {
            lines.iter().map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect()
        };
        let kinds = ["resource", "connection", "device", "peer-device", "path"];
        let created = changes(&[], &[pair()], PLAIN);
        assert_eq!(actions(&created), kinds.map(|kind| format!("create {kind}")));
        let mut destroyed = kinds.map(|kind| format!("destroy {kind}"));
        destroyed.reverse();
        let lines = changes(&[pair()], &[], PLAIN);
        assert_eq!(actions(&lines), destroyed);
        assert_eq!(lines.last().map(String::as_str), Some("destroy resource name:data"));
        let second = changes(&[pair()], &[second_volume()], PLAIN);
        assert!(second.iter().any(|line| line.starts_with("create device name:data volume:1 minor:1 ")), "{second:?}");
        assert!(second.iter().any(|line| line.starts_with("create peer-device ")), "{second:?}");
    }

    #[test]
    fn handler_line_names_the_affected_peer_and_volume() {
        let call = HandlerCall {
            resource: "data".into(),
            peer: Some((1, "bravo".into())),
            volume: Some((0, 7)),
            handler: "split-brain",
            status: None,
        };
        let of_peer = HandlerCall { volume: None, handler: "fence-peer", status: Some(7 << 8), ..call.clone() };
        let of_disk = HandlerCall { peer: None, handler: "local-io-error", status: Some(0), ..call.clone() };
        let rows = [
            (call, "call helper name:data peer-node-id:1 conn-name:bravo volume:0 minor:7 helper:split-brain"),
            (of_peer, "response helper name:data peer-node-id:1 conn-name:bravo helper:fence-peer status:1792"),
            (of_disk, "response helper name:data volume:0 minor:7 helper:local-io-error status:0"),
        ];
        for (call, expected) in rows {
            assert_eq!(call.to_string(), expected);
        }
    }

    #[test]
    fn promotion_score_matches_drbd() {
        let score = |change: fn(&mut ResourceStatus)| {
            let mut status = pair();
            status.role = Role::Secondary;
            change(&mut status);
            let Promotion { may_promote, score } = Promotion::of(&status);
            (may_promote, score)
        };
        assert_eq!(score(|_| ()), (true, 10_102));
        assert_eq!(score(|status| status.peers[0].role = Role::Primary), (false, 10_102));
        assert_eq!(score(|status| status.volumes[0].disk = DiskState::Inconsistent), (true, 10_001));
        assert_eq!(score(|status| status.volumes[0].disk = DiskState::Outdated), (true, 1));
        assert_eq!(score(|status| status.volumes.clear()), (false, 0));
        let alone = |status: &mut ResourceStatus| {
            status.volumes[0].disk = DiskState::Consistent;
            status.peers[0].volumes[0].peer_disk = DiskState::Unknown;
        };
        assert_eq!(score(alone), (false, 0));
    }
}
