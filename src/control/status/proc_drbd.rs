//! Renders the status in the format of `/proc/drbd`, which many scripts parse.
//!
//! There is one entry per volume, sorted by minor number. DRBD 8.4 has only one peer, so the first peer is shown. A gap
//! in the minor numbers is printed as an empty line.

use std::fmt::Write as _;

use shimai_model::state::{ConnectionState, DiskState, Role};

use super::{PeerStatus, PeerVolumeStatus, ResourceStatus, SyncStatus, VolumeStatus};

/// Progress is shown in MiB if the total exceeds this many KiB.
const MEGABYTES_FROM_KIB: u64 = 4 << 20;

/// Renders the whole `/proc/drbd` text, starting with the version lines.
#[must_use]
pub fn proc_drbd(resources: &[ResourceStatus]) -> String {
    let mut page = concat!(
        "version: 8.4.11 (api:1/proto:86-101)\n",
        "GIT-hash: 0000000000000000000000000000000000000000 build by shimai ",
        env!("CARGO_PKG_VERSION"),
        "\n"
    )
    .to_owned();
    let mut entries: Vec<(&ResourceStatus, &VolumeStatus)> =
        resources.iter().flat_map(|resource| resource.volumes.iter().map(move |volume| (resource, volume))).collect();
    entries.sort_by_key(|(_, volume)| volume.minor);
    let mut expected_minor = 0;
    for (resource, volume) in entries {
        if volume.minor != expected_minor {
            page.push('\n');
        }
        entry(&mut page, resource, volume);
        expected_minor = volume.minor.saturating_add(1);
    }
    page
}

fn entry(page: &mut String, resource: &ResourceStatus, volume: &VolumeStatus) {
    let peer = resource.main_peer();
    let peer_volume = peer.and_then(|peer| peer.volume(volume.number));
    let connection = peer_volume.map_or(ConnectionState::StandAlone, |peer_volume| peer_volume.replication);
    let is_unconfigured = connection == ConnectionState::StandAlone
        && volume.disk == DiskState::Diskless
        && resource.role == Role::Secondary;
    if is_unconfigured {
        put_line(page, format_args!("{:2}: cs:Unconfigured\n", volume.minor));
        return;
    }
    put_line(
        page,
        format_args!(
            "{:2}: cs:{connection} ro:{}/{} ds:{}/{} {} {}\n",
            volume.minor,
            resource.role,
            peer.map_or(Role::Unknown, |peer| peer.role),
            volume.disk,
            peer_volume.map_or(DiskState::Unknown, |peer_volume| peer_volume.peer_disk),
            peer.and_then(|peer| peer.protocol).unwrap_or(' '),
            flags(resource, peer, peer_volume),
        ),
    );
    counters(page, resource, volume, peer, peer_volume);
    if let Some(sync) = peer_volume.and_then(|peer_volume| peer_volume.sync)
        && (ConnectionState::SyncSource..=ConnectionState::VerifyT).contains(&connection)
    {
        progress(page, connection, sync);
    }
}

/// Returns the six I/O flags: running or suspended, resync paused by a dependency, by the peer and by the operator,
/// congestion, and activity log suspended.
fn flags(resource: &ResourceStatus, peer: Option<&PeerStatus>, peer_volume: Option<&PeerVolumeStatus>) -> String {
    let held = peer_volume.map(|peer_volume| peer_volume.resync_suspended).unwrap_or_default();
    let mark = |is_set: bool, mark: char| if is_set { mark } else { '-' };
    [
        if resource.suspended.any() { 's' } else { 'r' },
        mark(held.dependency, 'a'),
        mark(held.peer, 'p'),
        mark(held.user, 'u'),
        mark(peer.is_some_and(|peer| peer.congested), 'n'),
        // The activity log is always written.
        '-',
    ]
    .iter()
    .collect()
}

fn counters(
    page: &mut String,
    resource: &ResourceStatus,
    volume: &VolumeStatus,
    peer: Option<&PeerStatus>,
    peer_volume: Option<&PeerVolumeStatus>,
) {
    let count = |counter: fn(&PeerVolumeStatus) -> u64| peer_volume.map_or(0, counter);
    put_line(
        page,
        format_args!(
            "    ns:{} nr:{} dw:{} dr:{} al:{} bm:{} lo:{} pe:{} ua:{} ap:{} ep:{} wo:{} oos:{}\n",
            count(|peer_volume| peer_volume.sent_kib),
            count(|peer_volume| peer_volume.received_kib),
            volume.written_kib,
            volume.read_kib,
            volume.al_writes,
            volume.bm_writes,
            volume.lower_pending,
            count(|peer_volume| peer_volume.pending),
            count(|peer_volume| peer_volume.unacked),
            volume.upper_pending,
            peer.map_or(0, |peer| peer.epochs),
            resource.write_ordering.chars().next().unwrap_or('n'),
            count(|peer_volume| peer_volume.out_of_sync_kib),
        ),
    );
}

fn progress(page: &mut String, connection: ConnectionState, sync: SyncStatus) {
    let is_verify = matches!(connection, ConnectionState::VerifyS | ConnectionState::VerifyT);
    let thousandths = (sync.done_percent * 10.0).clamp(0.0, 1000.0) as usize;
    let twentieths = thousandths / 50;
    let (shift, unit) = if sync.total_kib > MEGABYTES_FROM_KIB { (10, 'M') } else { (0, 'K') };
    put_line(
        page,
        format_args!(
            "\t[{}>{}] {}{:3}.{}% ({}/{}){unit}\n",
            "=".repeat(twentieths.saturating_sub(1)),
            ".".repeat(20 - twentieths),
            if is_verify { "verified:" } else { "sync'ed:" },
            thousandths / 10,
            thousandths % 10,
            sync.left_kib >> shift,
            sync.total_kib >> shift,
        ),
    );
    let left = sync.seconds_left.unwrap_or(0);
    put_line(
        page,
        format_args!(
            "\tfinish: {}:{:02}:{:02} speed: {} ({}) K/sec{}{}\n",
            left / 3600,
            left / 60 % 60,
            left % 60,
            format_thousands(sync.rate_kib_per_s),
            format_thousands(sync.average_kib_per_s),
            sync.want_kib_per_s.map_or(String::new(), |want| format!(" want: {}", format_thousands(want))),
            if sync.stalled { " (stalled)" } else { "" },
        ),
    );
}

/// Formats a number with commas as thousands separators.
fn format_thousands(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn put_line(page: &mut String, line: std::fmt::Arguments<'_>) {
    page.write_fmt(line).expect("writing to a string cannot fail");
}

#[cfg(test)]
mod tests {
    use super::super::samples::{pair, second_volume, syncing};
    use super::*;

    /// Renders `/proc/drbd` without the two version lines.
    fn body(resources: &[ResourceStatus]) -> String {
        proc_drbd(resources).split_inclusive('\n').skip(2).collect()
    }

    #[test]
    fn healthy_pair_matches_kernel_output() {
        let expected = " 0: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----
    ns:89 nr:7 dw:34 dr:12 al:5 bm:6 lo:2 pe:3 ua:4 ap:1 ep:1 wo:f oos:0
";
        assert_eq!(body(&[pair()]), expected);
    }

    /// Parses the text as metrics exporters do: `KEY:VALUE` words, where a number with an empty value starts a device.
    #[test]
    fn an_exporter_reads_every_number() {
        let page = body(&[pair()]);
        let mut device = None;
        let mut numbers = Vec::new();
        for word in page.split_whitespace() {
            match word.split_once(':') {
                Some((minor, "")) => device = minor.parse::<u32>().ok(),
                Some((key, value)) => numbers.extend(value.parse::<u64>().ok().map(|value| (key, value))),
                None => {}
            }
        }
        assert_eq!(device, Some(0));
        let keys: Vec<&str> = numbers.iter().map(|(key, _)| *key).collect();
        assert_eq!(keys, ["ns", "nr", "dw", "dr", "al", "bm", "lo", "pe", "ua", "ap", "ep", "oos"]);
        assert_eq!(numbers[..3], [("ns", 89), ("nr", 7), ("dw", 34)]);
    }

    #[test]
    fn a_resync_shows_its_bar_and_its_speed() {
        let expected = " 0: cs:SyncSource ro:Primary/Secondary ds:UpToDate/Inconsistent C r-----
    ns:89 nr:7 dw:34 dr:12 al:5 bm:6 lo:2 pe:3 ua:4 ap:1 ep:1 wo:f oos:794704668
\t[==>.................] sync'ed: 18.6% (776078/953411)M
\tfinish: 5:27:02 speed: 40,480 (38,112) K/sec
";
        assert_eq!(body(&[syncing()]), expected);
    }

    #[test]
    fn a_gap_in_the_minor_numbers_is_an_empty_line() {
        let mut gapped = second_volume();
        gapped.volumes[1].minor = 3;
        assert_eq!(body(&[gapped]).lines().nth(2), Some(""));
        assert!(body(&[second_volume()]).lines().all(|line| !line.is_empty()));
    }

    #[test]
    fn a_volume_without_disk_and_network_is_unconfigured() {
        let mut status = pair();
        status.role = Role::Secondary;
        status.volumes[0].disk = DiskState::Diskless;
        status.peers.clear();
        assert_eq!(body(&[status]), " 0: cs:Unconfigured\n");
    }

    #[test]
    fn numbers_get_a_comma_after_three_digits() {
        assert_eq!([0, 999, 1000, 1_234_567].map(format_thousands), ["0", "999", "1,000", "1,234,567"]);
    }
}
