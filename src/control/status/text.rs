//! Renders `status` as text, in the layout of DRBD's own tools.
//!
//! ```text
//! data role:Primary
//!   disk:UpToDate
//!   peer role:Secondary
//!     replication:Established peer-disk:UpToDate
//! ```
//!
//! Fields with their normal value are omitted unless requested. A line that exceeds the terminal width wraps, with four
//! more columns of indentation.

use std::fmt::Display;

use shimai_model::state::{ConnectionState, DiskState, Role};

use super::{PeerStatus, PeerVolumeStatus, ResourceStatus, SyncStatus, VolumeStatus, yes_no};

/// The line width when the output is not a terminal.
const WIDTH_DEFAULT: usize = 80;
/// The extra indentation of a wrapped line.
const CONTINUATION: usize = 4;

/// Options for the text status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenderOptions {
    /// Show all fields, including those with their normal value, and show peers by host name.
    pub verbose: bool,
    /// Include counters.
    pub statistics: bool,
    /// The terminal width in columns.
    pub width: usize,
    /// Use colours.
    pub color: bool,
}

impl Default for RenderOptions {
    fn default() -> Self {
        Self { verbose: false, statistics: false, width: WIDTH_DEFAULT, color: false }
    }
}

impl RenderOptions {
    fn everything(self) -> bool {
        self.verbose || self.statistics
    }
}

/// Renders the status text. Each line ends with a line feed, and each resource is followed by an empty line.
#[must_use]
pub fn text(resources: &[ResourceStatus], options: RenderOptions) -> String {
    if resources.is_empty() {
        return "# No currently configured DRBD found.\n".into();
    }
    let mut sorted: Vec<&ResourceStatus> = resources.iter().collect();
    sorted.sort_by(|a, b| a.name.cmp(&b.name));
    let mut page = StatusWriter { text: String::new(), indent: 0, column: 0, options };
    for resource in sorted {
        page.resource(resource);
        page.text.push('\n');
    }
    page.text
}

/// The severity of a value, which selects its colour.
#[derive(Clone, Copy)]
enum Severity {
    Plain,
    Good,
    Warning,
    Bad,
}

/// The status text under construction. It tracks the column in order to wrap lines.
struct StatusWriter {
    text: String,
    indent: usize,
    column: usize,
    options: RenderOptions,
}

impl StatusWriter {
    fn resource(&mut self, resource: &ResourceStatus) {
        self.begin(0);
        self.word(&resource.name, Severity::Plain);
        if self.options.verbose {
            self.item("node-id", resource.node_id);
        }
        self.colored_item(
            "role",
            resource.role,
            if resource.role == Role::Primary { Severity::Good } else { Severity::Plain },
        );
        if self.options.verbose || resource.suspended.any() {
            let severity = if resource.suspended.any() { Severity::Bad } else { Severity::Plain };
            self.colored_item("suspended", resource.suspended.list(), severity);
        }
        self.end();
        if self.options.verbose && self.options.statistics {
            self.begin(4);
            self.item("write-ordering", &resource.write_ordering);
            self.end();
        }
        let is_trivial = !self.options.verbose && matches!(&resource.volumes[..], [only] if only.number == 0);
        for volume in &resource.volumes {
            self.volume(volume, is_trivial);
        }
        for peer in &resource.peers {
            self.peer(resource, peer, is_trivial, resource.peers.len() > 1);
        }
    }

    fn volume(&mut self, volume: &VolumeStatus, is_trivial: bool) {
        self.begin(2);
        if !is_trivial {
            self.item("volume", volume.number);
        }
        if self.options.verbose {
            self.item("minor", volume.minor);
        }
        self.colored_item("disk", volume.disk, disk_severity(volume.disk));
        if volume.client || self.options.verbose && volume.disk == DiskState::Diskless {
            self.item("client", yes_no(volume.client));
        }
        if self.options.verbose {
            if let Some(path) = &volume.backing_dev {
                self.item("backing_dev", path);
            }
            self.item("open", yes_no(volume.open));
        }
        self.end();
        if self.options.statistics {
            self.volume_statistics(volume);
        }
    }

    fn volume_statistics(&mut self, volume: &VolumeStatus) {
        self.begin(6);
        self.item("size", volume.size_sectors / 2);
        self.item("read", volume.read_kib);
        self.item("written", volume.written_kib);
        self.item("al-writes", volume.al_writes);
        self.item("bm-writes", volume.bm_writes);
        self.item("upper-pending", volume.upper_pending);
        self.item("lower-pending", volume.lower_pending);
        // The activity log is always written.
        self.item("al-suspended", yes_no(false));
        if self.options.verbose || volume.blocked_upper {
            self.item("blocked", volume.blocked());
        }
        self.end();
    }

    fn peer(&mut self, resource: &ResourceStatus, peer: &PeerStatus, is_trivial: bool, has_several: bool) {
        self.begin(2);
        self.word(if self.options.verbose || has_several { &peer.name } else { "peer" }, Severity::Plain);
        if self.options.verbose {
            self.item("node-id", peer.node_id);
        }
        if self.options.verbose || !peer.is_connected() {
            self.colored_item("connection", peer.connection_name(), connection_severity(peer));
        }
        if self.options.verbose || peer.is_connected() {
            self.colored_item(
                "role",
                peer.role,
                if peer.role == Role::Primary { Severity::Good } else { Severity::Plain },
            );
        }
        if self.options.verbose || peer.congested {
            self.item("congested", yes_no(peer.congested));
        }
        if let Some(path) = peer.path.filter(|_| self.options.verbose && resource.is_granted && peer.is_connected()) {
            self.item("local", path.this_host);
            self.item("peer", path.remote_host);
        }
        if self.options.statistics {
            self.item("ap-in-flight", peer.ap_in_flight);
            self.item("rs-in-flight", peer.rs_in_flight);
        }
        self.end();
        if peer.is_connected() || self.options.everything() {
            for volume in &peer.volumes {
                self.peer_volume(volume, is_trivial);
            }
        }
    }

    fn peer_volume(&mut self, volume: &PeerVolumeStatus, is_trivial: bool) {
        let is_off = volume.replication < ConnectionState::Connected;
        // A volume number alone on its line would look like truncated output.
        let is_bare = is_off && volume.peer_disk == DiskState::Unknown && !is_trivial;
        self.begin(4);
        if !is_trivial {
            self.item("volume", volume.number);
        }
        if self.options.verbose || !is_off || is_bare {
            self.colored_item("replication", volume.replication_name(), replication_severity(volume.replication));
        }
        if self.options.verbose || !is_off || volume.peer_disk != DiskState::Unknown || is_bare {
            self.colored_item("peer-disk", volume.peer_disk, disk_severity(volume.peer_disk));
        }
        if let Some(sync) = volume.sync {
            self.item("done", format_args!("{:.2}", sync.done_percent));
        }
        if self.options.verbose || volume.resync_suspended.any() {
            self.item("resync-suspended", volume.resync_suspended.list());
        }
        self.end();
        if self.options.statistics {
            self.peer_volume_statistics(volume);
        }
    }

    fn peer_volume_statistics(&mut self, volume: &PeerVolumeStatus) {
        self.begin(8);
        self.item("received", volume.received_kib);
        self.item("sent", volume.sent_kib);
        self.item("out-of-sync", volume.out_of_sync_kib);
        self.item("pending", volume.pending);
        self.item("unacked", volume.unacked);
        if let Some(SyncStatus { rate_kib_per_s, seconds_left, .. }) = volume.sync {
            self.item("dbdt1", format_args!("{:.2}", rate_kib_per_s as f64 / 1024.0));
            self.item("eta", seconds_left.map_or("nan".into(), |seconds| seconds.to_string()));
        }
        self.end();
    }

    fn begin(&mut self, indent: usize) {
        (self.indent, self.column) = (indent, 0);
    }

    /// Ends the current line. A line without items produces no output.
    fn end(&mut self) {
        if self.column > 0 {
            self.text.push('\n');
            self.column = 0;
        }
    }

    fn item(&mut self, key: &str, value: impl Display) {
        self.colored_item(key, value, Severity::Plain);
    }

    fn colored_item(&mut self, key: &str, value: impl Display, severity: Severity) {
        self.separate(key.len() + 1 + value.to_string().chars().count());
        self.text.push_str(key);
        self.text.push(':');
        self.write_colored(&value.to_string(), severity);
    }

    fn word(&mut self, word: &str, severity: Severity) {
        self.separate(word.chars().count());
        self.write_colored(word, severity);
    }

    /// Writes the indentation, space or line break that must precede an item of width `columns`.
    fn separate(&mut self, columns: usize) {
        if self.column == 0 {
            self.text.push_str(&" ".repeat(self.indent));
            self.column = self.indent + columns;
        } else if self.column + 1 + columns > self.options.width {
            let indent = self.indent + CONTINUATION;
            self.text.push('\n');
            self.text.push_str(&" ".repeat(indent));
            self.column = indent + columns;
        } else {
            self.text.push(' ');
            self.column += 1 + columns;
        }
    }

    fn write_colored(&mut self, value: &str, severity: Severity) {
        let code = match severity {
            _ if !self.options.color => None,
            Severity::Plain => None,
            Severity::Good => Some(32),
            Severity::Warning => Some(33),
            Severity::Bad => Some(31),
        };
        match code {
            Some(code) => self.text.push_str(&format!("\x1b[{code}m{value}\x1b[0m")),
            None => self.text.push_str(value),
        }
    }
}

fn disk_severity(disk: DiskState) -> Severity {
    match disk {
        DiskState::UpToDate => Severity::Good,
        DiskState::Diskless | DiskState::Failed | DiskState::Inconsistent | DiskState::Outdated => Severity::Bad,
        _ => Severity::Warning,
    }
}

fn connection_severity(peer: &PeerStatus) -> Severity {
    match peer.connection {
        ConnectionState::StandAlone => Severity::Bad,
        _ if peer.is_connected() => Severity::Good,
        _ => Severity::Warning,
    }
}

fn replication_severity(replication: ConnectionState) -> Severity {
    if replication == ConnectionState::Connected { Severity::Good } else { Severity::Warning }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{pair, second_volume, syncing};
    use super::*;

    const PLAIN: RenderOptions = RenderOptions { verbose: false, statistics: false, width: 80, color: false };

    #[test]
    fn a_healthy_pair_is_four_lines() {
        let expected = "\
data role:Primary
  disk:UpToDate
  peer role:Secondary
    replication:Established peer-disk:UpToDate

";
        assert_eq!(text(&[pair()], PLAIN), expected);
    }

    #[test]
    fn verbose_with_statistics_shows_all_fields_within_the_width() {
        let expected = "\
data node-id:0 role:Primary suspended:no
    write-ordering:flush
  volume:0 minor:0 disk:UpToDate backing_dev:/dev/vg/data open:yes
      size:1048576 read:12 written:34 al-writes:5 bm-writes:6 upper-pending:1
          lower-pending:2 al-suspended:no blocked:no
  bravo node-id:1 connection:Connected role:Secondary congested:no
      ap-in-flight:8 rs-in-flight:0
    volume:0 replication:Established peer-disk:UpToDate resync-suspended:no
        received:7 sent:89 out-of-sync:0 pending:3 unacked:4

";
        assert_eq!(text(&[pair()], RenderOptions { verbose: true, statistics: true, ..PLAIN }), expected);
    }

    #[test]
    fn disconnected_peer_shows_only_its_connection_state() {
        let mut status = pair();
        status.suspended.no_data = true;
        let peer = &mut status.peers[0];
        (peer.connection, peer.role) = (ConnectionState::WfConnection, Role::Unknown);
        peer.volumes[0].replication = ConnectionState::WfConnection;
        peer.volumes[0].peer_disk = DiskState::Unknown;
        let expected = "\
data role:Primary suspended:no-data
  disk:UpToDate
  peer connection:Connecting

";
        assert_eq!(text(&[status], PLAIN), expected);
    }

    #[test]
    fn a_resync_shows_how_much_is_done() {
        let mut status = syncing();
        status.peers[0].volumes[0].resync_suspended.user = true;
        let expected = "\
data role:Primary
  disk:UpToDate
  peer role:Secondary
    replication:SyncSource peer-disk:Inconsistent done:18.60
        resync-suspended:user

";
        assert_eq!(text(&[status], RenderOptions { width: 70, ..PLAIN }), expected);
    }

    #[test]
    fn several_volumes_are_numbered_and_resources_sorted() {
        let mut first = second_volume();
        first.name = "alpha".into();
        let expected = "\
alpha role:Primary
  volume:0 disk:UpToDate
  volume:1 disk:UpToDate
  peer role:Secondary
    volume:0 replication:Established peer-disk:UpToDate
    volume:1 replication:Established peer-disk:UpToDate

data role:Primary
  disk:UpToDate
  peer role:Secondary
    replication:Established peer-disk:UpToDate

";
        assert_eq!(text(&[pair(), first], PLAIN), expected);
    }

    #[test]
    fn a_volume_that_the_peer_does_not_know_is_off() {
        let mut status = second_volume();
        let peer = &mut status.peers[0];
        peer.connection = ConnectionState::WfReportParams;
        (peer.volumes[1].replication, peer.volumes[1].peer_disk) =
            (ConnectionState::WfReportParams, DiskState::Unknown);
        let text = text(&[status], PLAIN);
        assert!(text.ends_with("    volume:1 replication:Off peer-disk:DUnknown\n\n"), "{text}");
    }

    #[test]
    fn empty_status_says_that_nothing_is_configured() {
        assert_eq!(text(&[], PLAIN), "# No currently configured DRBD found.\n");
    }

    #[test]
    fn colours_do_not_count_as_columns() {
        let plain = text(&[pair()], PLAIN);
        let colored = text(&[pair()], RenderOptions { color: true, ..PLAIN });
        assert!(colored.contains("disk:\x1b[32mUpToDate\x1b[0m"));
        assert_eq!(plain.lines().count(), colored.lines().count());
    }
}
