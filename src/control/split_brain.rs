//! What there is of a split brain: how far each side went on alone, and what is kept of what was lost. As text and as JSON.

use serde::{Deserialize, Serialize};
use std::fmt::Write as _;

use crate::model::state::ConnectionState;

/// A resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitBrainReport {
    /// Its name.
    pub name: String,
    /// This node.
    pub node_name: String,
    /// The other one.
    pub peer_name: Option<String>,
    /// DRBD's name of the connection's state.
    pub connection: String,
    /// Its volumes.
    pub volumes: Vec<SplitBrainVolume>,
}

/// A volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitBrainVolume {
    /// Its number.
    pub number: u16,
    /// The last handshake found a split brain that nothing has solved since.
    pub is_split: bool,
    /// What this node changed without the other; `None` without a disk.
    pub ours: Option<Divergence>,
    /// The same of the other, as it said last; `None` if it said nothing since the daemon began.
    pub theirs: Option<Divergence>,
    /// What is kept of writes of this node that were discarded.
    pub kept: Option<KeptState>,
}

/// How far one side went on alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// Its data generation.
    pub generation: String,
    /// When that began, seconds since 1970, if that is known.
    pub since: Option<u64>,
    /// Bytes that it changed, in blocks of 4 KiB.
    pub bytes: u64,
    /// Where: first byte and number of bytes. Of the other node at most ten, and none if it runs DRBD.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<(u64, u64)>,
    /// Ranges that are not listed.
    #[serde(default)]
    pub ranges_left: u64,
}

/// A snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptState {
    /// Its number.
    pub number: u64,
    /// It is complete: what it was made for has begun.
    pub is_whole: bool,
    /// Whose data took the place of ours.
    pub peer: String,
    /// When it was made, seconds since 1970.
    pub made: u64,
    /// Until when it is kept, seconds since 1970.
    pub until: u64,
    /// Bytes that this node had changed then.
    pub lost_bytes: u64,
    /// Bytes that its store holds.
    pub saved_bytes: u64,
    /// Where NBD clients find the image; empty if it is not exported.
    #[serde(default)]
    pub exports: Vec<String>,
}

/// A number of bytes in the largest unit that leaves a whole number or two digits behind the point.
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
    /// For people; `date` writes seconds since 1970.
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
}

impl Divergence {
    /// Where; `elsewhere` says how to see the rest.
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
        let mut line = |text: String| writeln!(out, "{text}").expect("a String takes all");
        line(format!("{name}/{}: {what}; {connection}", self.number));
        if let Some(ours) = &self.ours {
            // Blocks of a resync that runs, or that a verify has found.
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
            let is_somewhere_else = theirs.bytes > 0 && theirs.ranges.is_empty();
            let place = if is_somewhere_else { "; run this command there for the ranges" } else { "" };
            line(format!("  {fact}, generation {}, as last reported{place}", theirs.generation));
            theirs.write_ranges(&format!("{peer} shows them"), &mut line);
        }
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
            for place in &kept.exports {
                line(format!("    exported: {place}"));
            }
        }
        if self.is_split {
            line(format!("  next: shimai split-brain resolve --keep NODE {name}    ({node_name} or {peer})"));
        } else if self.kept.as_ref().is_some_and(|kept| kept.is_whole && kept.exports.is_empty()) {
            line(format!(
                "  next: shimai split-brain undo {name}    (exports the discarded data; `split-brain forget` \
                 deletes it)"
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
    fn a_report_tells_both_sides_and_what_helps() {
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
