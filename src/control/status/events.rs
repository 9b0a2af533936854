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

/// A key and its value.
type Member = (&'static str, String);

/// One event. It is displayed as an `events2` line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventLine {
    /// What has happened, such as `create`.
    event: &'static str,
    /// The type of the object, such as `device`.
    object: String,
    members: Vec<Member>,
}

impl EventLine {
    /// The line that stands for `count` lost handler events, in the wording of `drbdsetup`.
    #[must_use]
    pub fn skipped(count: u64) -> Self {
        Self { event: "-", object: format!("skipped {count}"), members: Vec::new() }
    }

    /// Renders the event as a JSON object whose values are all strings.
    #[must_use]
    pub fn json(&self, time: &str) -> String {
        let head = [("event", self.event), ("object", self.object.as_str())];
        let members = self.members.iter().map(|(key, value)| (*key, value.as_str()));
        head.into_iter().chain(members).chain([("time", time)]).collect::<serde_json::Value>().to_string()
    }
}

impl fmt::Display for EventLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.event, self.object)?;
        self.members.iter().try_for_each(|(key, value)| write!(f, " {key}:{value}"))
    }
}

/// Returns an `exists` line for each object, followed by `exists -`.
#[must_use]
pub fn initial(resources: &[ResourceStatus], options: EventOptions) -> Vec<EventLine> {
    let objects = objects(resources);
    let lines = objects.iter().map(|object| object.full_line("exists", None, options));
    lines.chain([EventLine { event: "exists", object: "-".into(), members: Vec::new() }]).collect()
}

/// Returns a line for each object that was created, changed or destroyed. Destroyed objects are listed in reverse
/// order, so the resource comes last.
#[must_use]
pub fn changes(before: &[ResourceStatus], after: &[ResourceStatus], options: EventOptions) -> Vec<EventLine> {
    let before = objects(before);
    let after = objects(after);
    let old = by_identity(&before);
    let new = by_identity(&after);
    let gone = before.iter().rev().filter(|old| !new.contains_key(&old.identity));
    let mut lines: Vec<EventLine> = gone.map(|old| old.line("destroy", None, options, |_| false)).collect();
    lines.extend(after.iter().filter_map(|new| match old.get(&new.identity) {
        None => Some(new.full_line("create", None, options)),
        Some(old) => new.change(old, options),
    }));
    lines
}

/// The start or exit of a handler.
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

impl HandlerCall {
    /// The `call` or `response` line.
    #[must_use]
    pub fn line(&self) -> EventLine {
        let mut members = vec![member("name", &self.resource)];
        if let Some((node_id, name)) = &self.peer {
            members.extend([member("peer-node-id", node_id), member("conn-name", name)]);
        }
        if let Some((number, minor)) = self.volume {
            members.extend([member("volume", number), member("minor", minor)]);
        }
        members.push(member("helper", self.handler));
        members.extend(self.status.map(|status| member("status", status)));
        EventLine { event: if self.status.is_some() { "response" } else { "call" }, object: "helper".into(), members }
    }
}

/// An `events2` object: a resource, connection, device, peer-device or path.
struct Object {
    identity: Identity,
    fields: Vec<Field>,
}

/// An object's type, and the members that identify it.
type Identity = (&'static str, Vec<Member>);

/// Related values that are always printed together.
struct Field {
    members: Vec<Member>,
    is_counter: bool,
}

impl Object {
    /// Builds a line with all state fields, and with the counters if the options ask for them.
    fn full_line(&self, event: &'static str, old: Option<&Self>, options: EventOptions) -> EventLine {
        let with_counters = options.statistics || options.full;
        self.line(event, old, options, |at| with_counters || !self.fields[at].is_counter)
    }

    /// Builds a `change` line relative to `old`. Returns `None` if no state field has changed.
    fn change(&self, old: &Self, options: EventOptions) -> Option<EventLine> {
        // Both objects have the same fields at the same indexes.
        let changed = |at: usize| {
            let field = &self.fields[at];
            !field.is_counter && !field.members.is_empty() && field.members != old.fields[at].members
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
        event: &'static str,
        old: Option<&Self>,
        options: EventOptions,
        is_included: impl Fn(usize) -> bool,
    ) -> EventLine {
        let (object, mut members) = self.identity.clone();
        for (at, field) in self.fields.iter().enumerate().filter(|(at, _)| is_included(*at)) {
            match options.diff && !field.is_counter {
                true => members.extend(field.since(old.map(|old| &old.fields[at]))),
                false => members.extend_from_slice(&field.members),
            }
        }
        EventLine { event, object: object.into(), members }
    }
}

/// The keys that `drbdsetup events2 --diff` prints without an arrow when their value is unchanged.
const ARROW_IF_CHANGED: [&str; 5] = ["backing_dev", "client", "open", "quorum", "peer-client"];

impl Field {
    /// Gives each value as `old->new`, as `drbdsetup events2 --diff` does.
    fn since(&self, old: Option<&Self>) -> Vec<Member> {
        let members = self.members.iter().enumerate().map(|(at, (key, value))| {
            let was = old.and_then(|old| old.members.get(at)).map(|(_, was)| was.as_str());
            let shown = match *key {
                "done" => value.clone(),
                _ if was == Some(value.as_str()) && ARROW_IF_CHANGED.contains(key) => value.clone(),
                "promotion_score" => format!("{}->{value}", was.unwrap_or("0")),
                _ => format!("{}->{value}", was.unwrap_or("UNKNOWN")),
            };
            (*key, shown)
        });
        members.collect()
    }
}

fn member(key: &'static str, value: impl fmt::Display) -> Member {
    (key, value.to_string())
}

fn state(members: impl IntoIterator<Item = Member>) -> Field {
    Field { members: members.into_iter().collect(), is_counter: false }
}

fn counter(members: impl IntoIterator<Item = Member>) -> Field {
    Field { is_counter: true, ..state(members) }
}

fn by_identity(objects: &[Object]) -> BTreeMap<&Identity, &Object> {
    objects.iter().map(|object| (&object.identity, object)).collect()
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
        identity: ("resource", vec![member("name", &status.name)]),
        fields: vec![
            state([member("role", status.role)]),
            state([member("suspended", status.suspended.list())]),
            // shimai has no such mode.
            state([member("force-io-failures", "no")]),
            counter([member("write-ordering", &status.write_ordering)]),
            state([member("may_promote", yes_no(promotion.may_promote)), member("promotion_score", promotion.score)]),
        ],
    }
}

fn connection(name: &str, peer: &PeerStatus) -> Object {
    Object {
        identity: ("connection", of_connection(name, peer, [])),
        fields: vec![
            state([member("connection", peer.connection_name())]),
            state([member("role", peer.role)]),
            counter([
                member("congested", yes_no(peer.congested)),
                member("ap-in-flight", peer.ap_in_flight),
                member("rs-in-flight", peer.rs_in_flight),
            ]),
        ],
    }
}

/// The members that identify a connection, followed by `more`.
fn of_connection(name: &str, peer: &PeerStatus, more: impl IntoIterator<Item = Member>) -> Vec<Member> {
    let members = [member("name", name), member("peer-node-id", peer.node_id), member("conn-name", &peer.name)];
    members.into_iter().chain(more).collect()
}

fn device(name: &str, volume: &VolumeStatus) -> Object {
    let names = vec![member("name", name), member("volume", volume.number), member("minor", volume.minor)];
    Object {
        identity: ("device", names),
        fields: vec![
            state([member("backing_dev", volume.backing_dev.as_deref().unwrap_or("none"))]),
            state([member("disk", volume.disk), member("client", yes_no(volume.client))]),
            state([member("open", yes_no(volume.open))]),
            // DRBD's quorum is never enabled: a configuration that asks for it is refused.
            state([member("quorum", "yes")]),
            counter([
                member("size", volume.size_sectors / 2),
                member("read", volume.read_kib),
                member("written", volume.written_kib),
                member("al-writes", volume.al_writes),
                member("bm-writes", volume.bm_writes),
                member("upper-pending", volume.upper_pending),
                member("lower-pending", volume.lower_pending),
                member("al-suspended", "no"),
                member("blocked", volume.blocked()),
            ]),
        ],
    }
}

fn peer_device(name: &str, peer: &PeerStatus, volume: &PeerVolumeStatus) -> Object {
    let rate = volume.sync.iter().flat_map(|sync| {
        let eta = sync.seconds_left.map_or("nan".into(), |seconds| seconds.to_string());
        [("dbdt1", format!("{:.2}", sync.rate_kib_per_s as f64 / 1024.0)), ("eta", eta)]
    });
    Object {
        identity: ("peer-device", of_connection(name, peer, [member("volume", volume.number)])),
        fields: vec![
            state([member("replication", volume.replication_name())]),
            state([member("peer-disk", volume.peer_disk), member("peer-client", "no")]),
            state([member("resync-suspended", volume.resync_suspended.list())]),
            state(volume.sync.map(|sync| ("done", format!("{:.2}", sync.done_percent)))),
            counter([
                member("received", volume.received_kib),
                member("sent", volume.sent_kib),
                member("out-of-sync", volume.out_of_sync_kib),
                member("pending", volume.pending),
                member("unacked", volume.unacked),
            ]),
            counter(rate),
        ],
    }
}

fn path(name: &str, peer: &PeerStatus, path: PathStatus) -> Object {
    let ends = [("local", end(path.this_host)), ("peer", end(path.remote_host))];
    Object {
        identity: ("path", of_connection(name, peer, ends)),
        fields: vec![state([member("established", yes_no(peer.is_connected()))])],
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

    fn initial(resources: &[ResourceStatus], options: EventOptions) -> Vec<String> {
        super::initial(resources, options).iter().map(EventLine::to_string).collect()
    }

    fn changes(before: &[ResourceStatus], after: &[ResourceStatus], options: EventOptions) -> Vec<String> {
        super::changes(before, after, options).iter().map(EventLine::to_string).collect()
    }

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
        let mut more = syncing();
        let object = "change peer-device name:data peer-node-id:1 conn-name:bravo volume:0";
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
            assert_eq!(call.line().to_string(), expected);
        }
    }

    #[test]
    fn json_has_each_value_whole_even_with_spaces_and_colons() {
        let json = |line: &EventLine| serde_json::from_str::<serde_json::Value>(&line.json("now")).unwrap();
        let mut after = pair();
        after.volumes[0].backing_dev = Some("/srv/a disk:1".into());
        let expected = serde_json::json!({
            "event": "change", "object": "device", "name": "data", "volume": "0", "minor": "0",
            "backing_dev": "/srv/a disk:1", "time": "now",
        });
        assert_eq!(json(&super::changes(&[pair()], &[after], PLAIN)[0]), expected);
        let end = serde_json::json!({"event": "exists", "object": "-", "time": "now"});
        assert_eq!(json(&super::initial(&[], PLAIN)[0]), end);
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
