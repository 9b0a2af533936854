//! `shimai top`: one node's report as lines of text. The most important lines come first, because the terminal may cut
//! off the rest.

use std::collections::{BTreeMap, VecDeque};

use shimai_cluster::report::isolation::UNKNOWN;
use shimai_control::status::{ResourceStatus, SyncStatus, Traffic};

use super::view::NodeView;

/// The number of samples in a plot.
const PLOT_SAMPLES: usize = 16;
/// The number of timeline events shown.
const TIMELINE_EVENTS: usize = 10;
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// The renderer of `shimai top`. It keeps the counters of recent reports in order to compute rates.
#[derive(Debug, Default)]
pub struct Screen {
    /// The recent samples of each resource: the time, and the read and write counters.
    samples: BTreeMap<String, VecDeque<(u64, [Traffic; 2])>>,
}

impl Screen {
    /// Adds a report to the history, and returns the lines to display.
    pub fn draw(&mut self, view: &NodeView) -> Vec<String> {
        let health = match view.causes.len() {
            0 => "all is well".to_owned(),
            count => format!("WARNINGS: {count}"),
        };
        let mut lines = vec![format!("{}  {} UTC  {health}", view.node, time(view.at_ms / 1000))];
        lines.extend(cluster(view));
        for (place, line) in view.causes.iter().flat_map(|cause| cause.lines().into_iter().enumerate()) {
            lines.push(if place == 0 { format!("! {line}") } else { format!("    {line}") });
        }
        for status in &view.resources {
            let samples = self.samples.entry(status.name.clone()).or_default();
            samples.push_back((view.at_ms, [status.reads, status.writes]));
            samples.drain(..samples.len().saturating_sub(PLOT_SAMPLES + 1));
            lines.push(String::new());
            lines.extend(replication(status, view.catalog_volumes.contains(&status.name)));
            lines.extend((0..2).filter_map(|direction| traffic(samples.make_contiguous(), direction)));
        }
        lines.push(String::new());
        for event in view.timeline.iter().rev().take(TIMELINE_EVENTS) {
            let cause = event.cause.map(|cause| format!(" <- #{cause}")).unwrap_or_default();
            lines.push(format!("{}  #{}{cause}  {}", time(event.at_s), event.number, event.sentence));
        }
        // This text partly comes from agents and peers, which must not be able to send terminal escape sequences.
        lines.iter().map(|line| line.replace(char::is_control, " ")).collect()
    }
}

fn cluster(view: &NodeView) -> Vec<String> {
    let Some(cluster) = &view.cluster else { return Vec::new() };
    let members = cluster.members.iter().map(|member| {
        let node = cluster.nodes.iter().find(|node| node.name == member.name);
        let state = if member.is_heard { node.map_or("arbiter", |node| node.state.name()) } else { "UNREACHABLE" };
        let services = cluster.services.iter().filter(|it| it.nodes.contains(&member.name));
        let services: Vec<String> = services.map(|it| format!("{} ({})", it.service, it.role)).collect();
        format!("  {:12} {state:12} {}", member.name, services.join(", "))
    });
    let head = format!("cluster {}, led by {}", cluster.cluster, cluster.leader.as_deref().unwrap_or("no member"));
    let unknown = cluster.services.iter().find(|it| it.role == UNKNOWN).and_then(|it| it.reason.clone());
    [head].into_iter().chain(unknown).chain(members).collect()
}

fn replication(status: &ResourceStatus, is_in_catalog: bool) -> Vec<String> {
    let peer = status.main_peer();
    let peer_volume = peer.map(|peer| format!(" ── {} ── {} {}", peer.connection_name(), peer.name, peer.role));
    let mut lines =
        vec![format!("{}: {} {}{}", status.name, status.node_name, status.role, peer_volume.unwrap_or_default())];
    for volume in &status.volumes {
        let link = peer.and_then(|peer| peer.volume(volume.number));
        let peer_volume =
            link.map(|link| format!("/{} {}", link.peer_disk, link.replication_name())).unwrap_or_default();
        lines.push(format!(
            "  volume {}: {} {}{peer_volume}",
            if is_in_catalog { status.name.clone() } else { volume.number.to_string() },
            size(volume.size_sectors << 9),
            volume.disk
        ));
        lines.extend(link.and_then(|link| link.sync).map(progress));
        let marked_kib = status.links().filter(|it| it.number == volume.number).map(|it| it.out_of_sync_kib).max();
        if let Some(kib) = marked_kib.filter(|_| !volume.map.is_empty()) {
            let cell = |cells: &[u8]| bar(cells.iter().max().map_or(0, |it| (*it).into()), 100);
            let map: String = volume.map.chunks(4).map(cell).collect();
            lines.push(format!("    [{map}] {} out of sync", size(kib << 10)));
        }
    }
    for other in status.peers.iter().filter(|other| peer.is_some_and(|peer| peer.name != other.name)) {
        let disks: Vec<String> =
            other.volumes.iter().map(|it| format!("{} {}", it.peer_disk, it.replication_name())).collect();
        lines.push(format!("  ── {} ── {} {} {}", other.connection_name(), other.name, other.role, disks.join(", ")));
        lines.extend(other.volumes.iter().filter_map(|link| link.sync).map(progress));
    }
    lines
}

fn progress(sync: SyncStatus) -> String {
    let left = sync.seconds_left.map(|seconds| format!(", {} min {} s left", seconds / 60, seconds % 60));
    format!("    {:.1} % done at {}/s{}", sync.done_percent, size(sync.rate_kib_per_s << 10), left.unwrap_or_default())
}

fn traffic(samples: &[(u64, [Traffic; 2])], direction: usize) -> Option<String> {
    let mut speeds = Vec::new();
    let mut latencies = Vec::new();
    for pair in samples.windows(2) {
        let grown = |of: fn(Traffic) -> u64| of(pair[1].1[direction]).saturating_sub(of(pair[0].1[direction]));
        speeds.push(grown(|it| it.bytes) * 1000 / pair[1].0.saturating_sub(pair[0].0).max(1));
        latencies.push(grown(|it| it.waited_us) / grown(|it| it.requests).max(1));
    }
    let name = ["reads", "writes"][direction];
    let speed = size(*speeds.last()?);
    let latency = latencies.last()?;
    Some(format!("  {name:6} {speed:>10}/s {:PLOT_SAMPLES$} {latency:>8} µs {}", plot(&speeds), plot(&latencies)))
}

fn plot(values: &[u64]) -> String {
    let most = values.iter().max().copied().unwrap_or(0);
    values.iter().map(|value| bar(*value, most)).collect()
}

fn bar(value: u64, most: u64) -> char {
    if value == 0 { '·' } else { BARS[(value.min(most) * 7 / most) as usize] }
}

fn size(bytes: u64) -> String {
    let power = (bytes.max(1).ilog2() / 10).min(4);
    format!(
        "{:.1} {}",
        bytes as f64 / (1_u64 << (10 * power)) as f64,
        ["B", "KiB", "MiB", "GiB", "TiB"][power as usize]
    )
}

fn time(seconds: u64) -> String {
    format!("{:02}:{:02}:{:02}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}
