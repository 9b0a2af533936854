//! The split-brain report, as text and JSON: what each node changed while disconnected, and the undo snapshot of
//! discarded data.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};
use shimai_model::shell;
use shimai_model::state::ConnectionState;

/// The split-brain report for one resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitBrainReport {
    /// The resource name.
    pub name: String,
    /// The name of this node.
    pub node_name: String,
    /// The name of the peer.
    pub peer_name: Option<String>,
    /// DRBD's name of the connection's state.
    pub connection: String,
    /// The report for each volume.
    pub volumes: Vec<SplitBrainVolume>,
}

/// The split-brain report for one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitBrainVolume {
    /// The volume number.
    pub number: u16,
    /// Whether the last handshake detected a split brain that is still unresolved.
    pub is_split: bool,
    /// The changes that this node made without the peer. `None` if no disk is attached.
    pub ours: Option<Divergence>,
    /// The peer's changes, as it last reported them. `None` if it has reported none since this daemon started.
    pub theirs: Option<Divergence>,
    /// The undo snapshot that holds this node's discarded writes, if any.
    pub kept: Option<KeptState>,
}

/// The changes that one node made while it was disconnected from its peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The node's data generation.
    pub generation: String,
    /// When the node started to diverge, in seconds since 1970, if known.
    pub since: Option<u64>,
    /// The number of changed bytes, at a granularity of 4 KiB.
    pub bytes: u64,
    /// The changed ranges, as byte offset and length. For the peer there are at most ten, and none if it runs DRBD.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<(u64, u64)>,
    /// The number of changed ranges omitted from `ranges`.
    #[serde(default)]
    pub ranges_left: u64,
}

/// The status of an undo snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptState {
    /// The snapshot number.
    pub number: u64,
    /// Whether the snapshot is complete, so the overwrite that it protects against has started.
    pub is_whole: bool,
    /// The peer whose data replaced this node's data.
    pub peer: String,
    /// The creation time, in seconds since 1970.
    pub made: u64,
    /// The expiry time, in seconds since 1970.
    pub until: u64,
    /// The bytes that this node had changed when the snapshot was made.
    pub lost_bytes: u64,
    /// The bytes saved in the snapshot store.
    pub saved_bytes: u64,
    /// The NBD addresses of the snapshot's image. Empty if it is not exported.
    #[serde(default)]
    pub exports: Vec<String>,
}

/// Formats a byte count in the largest binary unit that fits, as a whole number or with two decimals.
#[must_use]
pub fn size(bytes: u64) -> String {
    let units = [(1u64 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let Some((unit, name)) = units.into_iter().find(|(unit, _)| bytes >= *unit) else { return format!("{bytes} B") };
    if bytes.is_multiple_of(unit) {
        return format!("{} {name}", bytes / unit);
    }
    format!("{:.2} {name}", bytes as f64 / unit as f64)
}

fn since(when: Option<u64>, date: fn(u64) -> String) -> String {
    when.map_or_else(|| "since an unknown time".to_owned(), |when| format!("since {}", date(when)))
}

impl SplitBrainReport {
    /// Renders the report as text. `date` formats a time given in seconds since 1970.
    #[must_use]
    pub fn text(&self, date: fn(u64) -> String) -> String {
        let mut out = String::new();
        let peer = self.peer_name.as_deref().unwrap_or("the peer");
        for volume in &self.volumes {
            volume.write(&mut out, self, peer, date);
        }
        out.truncate(out.trim_end().len());
        out
    }

    /// Renders only the undo snapshots. Each line begins with a line break.
    pub fn undo_text(&self, date: fn(u64) -> String) -> String {
        let mut out = String::new();
        for volume in self.volumes.iter().filter(|volume| volume.kept.is_some()) {
            let mut line = |text: String| out.extend(["\n", &text]);
            line(format!("{}/{}:", self.name, volume.number));
            volume.write_undo(self, "", date, &mut line);
        }
        out
    }
}

impl Divergence {
    /// Writes one line per changed range. `elsewhere` explains how to see the omitted ranges.
    fn write_ranges(&self, elsewhere: &str, line: &mut impl FnMut(String)) {
        for (start, bytes) in &self.ranges {
            line(format!("    {start} +{bytes} ({})", size(*bytes)));
        }
        if self.ranges_left > 0 {
            line(format!("    and {} more ranges ({elsewhere})", self.ranges_left));
        }
    }
}

impl SplitBrainVolume {
    fn write(&self, out: &mut String, report: &SplitBrainReport, peer: &str, date: fn(u64) -> String) {
        let SplitBrainReport { name, node_name, connection, .. } = report;
        let what = if self.is_split { "split brain" } else { "no split brain is known" };
        let mut line = |text: String| writeln!(out, "{text}").expect("writing to a String cannot fail");
        line(format!("{name}/{}: {what}; {connection}", self.number));
        if let Some(ours) = &self.ours {
            // While connected, the marked blocks belong to a running resync or were found by a verify.
            let is_difference = ConnectionState::ALL.iter().any(|it| it.name() == connection && it.is_connected());
            let fact = match ours.bytes {
                bytes if is_difference => format!("{node_name} and {peer} differ in {}", size(bytes)),
                0 => format!("{node_name} changed nothing without {peer}"),
                bytes => format!("{node_name} changed {} without {peer} {}", size(bytes), since(ours.since, date)),
            };
            line(format!("  {fact}, generation {}", ours.generation));
            ours.write_ranges("--all", &mut line);
        }
        if let Some(theirs) = self.theirs.as_ref().filter(|_| self.is_split) {
            let fact = match theirs.bytes {
                0 => format!("{peer} changed nothing without {node_name}"),
                bytes => format!("{peer} changed {} without {node_name} {}", size(bytes), since(theirs.since, date)),
            };
            let has_unlisted_ranges = theirs.bytes > 0 && theirs.ranges.is_empty();
            let address = if has_unlisted_ranges { "; run this command there for the ranges" } else { "" };
            line(format!("  {fact}, generation {}, as last reported{address}", theirs.generation));
            theirs.write_ranges(&format!("{peer} shows them"), &mut line);
        }
        self.write_undo(report, peer, date, &mut line);
    }

    /// Writes the undo snapshot and the next command.
    fn write_undo(
        &self,
        report: &SplitBrainReport,
        peer: &str,
        date: fn(u64) -> String,
        line: &mut impl FnMut(String),
    ) {
        let SplitBrainReport { name, node_name, .. } = report;
        if let Some(kept) = &self.kept {
            let state = if kept.is_whole { "" } else { ", not complete yet" };
            line(format!(
                "  undo snapshot: {node_name} as it was on {}, with the {} that it lost to {} (snapshot {}, {} in \
                 its store{state}), kept until {}",
                date(kept.made),
                size(kept.lost_bytes),
                kept.peer,
                kept.number,
                size(kept.saved_bytes),
                date(kept.until)
            ));
            for address in &kept.exports {
                line(format!("    exported: {address}"));
            }
        }
        if self.is_split {
            line(format!(
                "  next: shimai split-brain resolve --keep NODE {name}    ({node_name} or {peer})",
                name = shell::quote(name)
            ));
        } else if self.kept.as_ref().is_some_and(|kept| kept.is_whole && kept.exports.is_empty()) {
            line(format!(
                "  next: shimai split-brain undo {name}    (exports the discarded data; `split-brain forget` \
                 deletes it)",
                name = shell::quote(name)
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_short_and_exact_where_they_can_be() {
        assert_eq!(
            [0, 512, 4096, 3 << 20, (1 << 30) + (1 << 28)].map(size),
            ["0 B", "512 B", "4 KiB", "3 MiB", "1.25 GiB"]
        );
    }

    #[test]
    fn report_shows_both_nodes_and_the_next_command() {
        let side =
            |bytes, ranges| Divergence { generation: "A1".to_owned(), since: Some(7), bytes, ranges, ranges_left: 0 };
        let kept = KeptState {
            number: 1,
            is_whole: true,
            peer: "bravo".to_owned(),
            made: 1,
            until: 2,
            lost_bytes: 4096,
            saved_bytes: 8192,
            exports: Vec::new(),
        };
        let mut report = SplitBrainReport {
            name: "data".to_owned(),
            node_name: "alpha".to_owned(),
            peer_name: Some("bravo".to_owned()),
            connection: "StandAlone".to_owned(),
            volumes: vec![SplitBrainVolume {
                number: 0,
                is_split: true,
                ours: Some(side(3 << 20, vec![(0, 3 << 20)])),
                theirs: Some(Divergence { ranges_left: 2, ..side(5 << 20, vec![(4096, 8192)]) }),
                kept: None,
            }],
        };
        let text = report.text(|seconds| format!("day {seconds}"));
        for words in [
            "split brain; StandAlone",
            "alpha changed 3 MiB without bravo since day 7",
            "bravo changed 5 MiB without alpha since day 7",
            "    4096 +8192 (8 KiB)\n    and 2 more ranges (bravo shows them)",
            "--keep",
        ] {
            assert!(text.contains(words), "{words}: {text}");
        }
        report.volumes[0].theirs = Some(Divergence { since: None, ..side(5 << 20, Vec::new()) });
        let text = report.text(|seconds| format!("day {seconds}"));
        assert!(
            text.contains("since an unknown time") && text.contains("run this command there for the ranges"),
            "{text}"
        );
        report.volumes[0].is_split = false;
        report.volumes[0].kept = Some(kept);
        let text = report.text(|seconds| format!("day {seconds}"));
        assert!(text.contains("as it was on day 1") && text.contains("split-brain undo data"), "{text}");
        assert!(!text.contains("bravo changed"), "{text}");
        report.connection = "SyncSource".to_owned();
        let text = report.text(|seconds| format!("day {seconds}"));
        assert!(text.contains("alpha and bravo differ in 3 MiB, generation A1"), "{text}");
    }
}
