//! Generates the configuration of a test pair, in DRBD 8.4 or 9 syntax.

use super::network::address;
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// The resource of all tests.
pub(crate) const RESOURCE: &str = "data";
/// The names of the two nodes.
pub(crate) const NODES: [&str; 2] = ["alpha", "bravo"];
/// The replication port.
pub(crate) const PORT: u16 = 7789;

/// Version of the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// The metadata format of DRBD 8.4.
    V08,
    /// The metadata format of DRBD 9.
    V09,
}

impl Format {
    /// Both nodes use v08.
    pub(crate) const BOTH_V08: [Self; 2] = [Self::V08; 2];
    /// Both nodes use v09, the default for new disks.
    pub(crate) const BOTH_V09: [Self; 2] = [Self::V09; 2];
    /// Alpha uses v08 and bravo v09, as after one node is reinstalled.
    pub(crate) const MIXED: [Self; 2] = [Self::V08, Self::V09];

    /// Returns the format's name as drbdmeta spells it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::V08 => "v08",
            Self::V09 => "v09",
        }
    }
}

/// The placement of the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetaDisk {
    /// At the end of the backing file.
    Internal,
    /// In a file of its own, of any size.
    Flexible,
    /// In a slot of a file of its own.
    Indexed,
}

/// The slot of indexed metadata. It is not 0, so that the offset is tested.
pub(crate) const INDEX: u32 = 1;

impl MetaDisk {
    /// Returns the placement as drbdmeta spells it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Internal => "internal",
            Self::Flexible => "flex-external",
            Self::Indexed => "1",
        }
    }

    /// Returns the size of the metadata file. Each indexed slot has 128 MiB.
    pub(crate) fn file_bytes(self) -> u64 {
        match self {
            Self::Internal => 0,
            Self::Flexible => 4 << 20,
            Self::Indexed => u64::from(INDEX + 1) * (128 << 20),
        }
    }

    fn statement(self, file: &Path) -> String {
        match self {
            Self::Internal => "meta-disk internal;".into(),
            Self::Flexible => format!("meta-disk {};", file.display()),
            Self::Indexed => format!("meta-disk {} [{INDEX}];", file.display()),
        }
    }
}

/// The files of one volume on one node.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    pub(crate) disk: PathBuf,
    /// The metadata file. It equals `disk` for internal metadata.
    pub(crate) metadata: PathBuf,
}

/// The syntax of the configuration: DRBD 8.4 or 9.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    /// `device`, `disk`, `address` and `meta-disk` in each host.
    Eight,
    /// Node ids, volumes and a connection.
    Nine,
}

/// The settings of a test pair.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) protocol: char,
    pub(crate) volumes: u16,
    pub(crate) disk_mib: u64,
    /// The metadata formats of alpha and bravo.
    pub(crate) formats: [Format; 2],
    pub(crate) meta_disk: MetaDisk,
    pub(crate) style: Style,
    /// Statements for `net`.
    pub(crate) net: Vec<&'static str>,
    /// Statements for `disk`.
    pub(crate) disk: Vec<&'static str>,
    /// Statements for `handlers`.
    pub(crate) handlers: Vec<&'static str>,
    /// If true, omit the short timeouts and high rates that speed up tests.
    pub(crate) uses_default_timing: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            protocol: 'C',
            volumes: 1,
            disk_mib: 64,
            formats: Format::BOTH_V09,
            meta_disk: MetaDisk::Internal,
            style: Style::Eight,
            net: Vec::new(),
            disk: Vec::new(),
            handlers: Vec::new(),
            uses_default_timing: false,
        }
    }
}

/// Short network timeouts: a dead peer is detected within four seconds, and reconnects are tried every two. A peer with
/// a stalled disk is kept for a minute.
const FAST_NET: &[&str] = &["timeout 15", "ping-int 2", "connect-int 2", "ping-timeout 10", "ko-count 40"];
/// Disk options that make a resync start at full speed.
const FAST_DISK: &[&str] = &["c-plan-ahead 0", "resync-rate 400M"];

impl Options {
    /// Returns the configuration text for both nodes. `files` lists each node's files by volume.
    pub(crate) fn text(&self, files: &[Vec<Files>; 2]) -> String {
        let protocol = format!("protocol {}", self.protocol);
        let mut net = vec![protocol.as_str()];
        let mut disk = Vec::new();
        if !self.uses_default_timing {
            net.extend(FAST_NET.iter().filter(|quick| !is_overridden(quick, &self.net)));
            disk.extend(FAST_DISK.iter().filter(|quick| !is_overridden(quick, &self.disk)));
        }
        net.extend(&self.net);
        disk.extend(&self.disk);
        let mut text = format!("global {{\n    usage-count no;\n}}\n\nresource {RESOURCE} {{\n");
        section(&mut text, "net", &net);
        section(&mut text, "disk", &disk);
        section(&mut text, "handlers", &self.handlers);
        for (side, files) in files.iter().enumerate() {
            self.host(&mut text, side, files);
        }
        if self.style == Style::Nine {
            text.push_str("    connection {\n");
            for (side, node) in NODES.iter().enumerate() {
                writeln!(text, "        host {node} address {}:{PORT};", address(side))
                    .expect("writing to a String cannot fail");
            }
            text.push_str("    }\n");
        }
        text.push_str("}\n");
        text
    }

    fn host(&self, text: &mut String, side: usize, files: &[Files]) {
        let mut line = |indent: usize, content: String| {
            text.extend(std::iter::repeat_n(' ', indent));
            text.push_str(&content);
            text.push('\n');
        };
        line(4, format!("on {} {{", NODES[side]));
        match self.style {
            Style::Nine => line(8, format!("node-id {side};")),
            Style::Eight => line(8, format!("address {}:{PORT};", address(side))),
        }
        for (volume, files) in files.iter().enumerate() {
            let is_implicit = self.style == Style::Eight && self.volumes == 1;
            let indent = if is_implicit { 8 } else { 12 };
            if !is_implicit {
                line(8, format!("volume {volume} {{"));
            }
            line(indent, format!("device /dev/drbd{volume};"));
            line(indent, format!("disk {};", files.disk.display()));
            line(indent, self.meta_disk.statement(&files.metadata));
            if !is_implicit {
                line(8, "}".into());
            }
        }
        line(4, "}".into());
    }
}

/// True if `by` sets the same option as `statement`.
fn is_overridden(statement: &str, by: &[&str]) -> bool {
    let name = |statement: &str| statement.split(' ').next().map(str::to_owned);
    by.iter().any(|other| name(other) == name(statement))
}

fn section(text: &mut String, name: &str, statements: &[&str]) {
    if !statements.is_empty() {
        let lines: String = statements.iter().map(|statement| format!("        {statement};\n")).collect();
        writeln!(text, "    {name} {{\n{lines}    }}").expect("writing to a String cannot fail");
    }
}
