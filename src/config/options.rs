//! The table of all configuration options.
//!
//! Each row gives an option's section, value type, default, DRBD version and description, and whether shimai acts on
//! it. The parser, range errors, the dump, `lint` and the sample file read this table; no other code defines option
//! names or limits.

use super::value::{
    AfterSb0Pri, AfterSb1Pri, AfterSb2Pri, Fencing, OnCongestion, OnIoError, OnNoData, OnSuspendedPrimaryOutdated,
    ReadBalancing, ReplicationProtocol, RrConflict,
};

/// A configuration section that contains options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Section {
    /// The `global { }` section of the configuration.
    Global,
    /// The `options { }` section of the configuration.
    Options,
    /// The `net { }` section of the configuration.
    Net,
    /// The `disk { }` section of the configuration.
    Disk,
    /// The `startup { }` section of the configuration.
    Startup,
    /// The `proxy { }` section of the configuration.
    Proxy,
    /// The `handlers { }` section of the configuration.
    Handlers,
}

impl Section {
    /// All sections, in the order a dump prints them.
    pub const ALL: &'static [Self] =
        &[Self::Global, Self::Options, Self::Net, Self::Disk, Self::Startup, Self::Proxy, Self::Handlers];

    /// Returns the section's keyword.
    #[must_use]
    pub const fn keyword(self) -> &'static str {
        match self {
            Self::Global => "global",
            Self::Options => "options",
            Self::Net => "net",
            Self::Disk => "disk",
            Self::Startup => "startup",
            Self::Proxy => "proxy",
            Self::Handlers => "handlers",
        }
    }
}

/// A group of options that one command can change while a resource runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Settable {
    /// The disk options, including the peer-device options.
    Disk,
    /// The connection options.
    Net,
    /// The resource options.
    Resource,
    /// The peer-device options, which control the resync with one peer.
    PeerDevice,
}

impl Settable {
    /// All option groups.
    pub const ALL: [Self; 4] = [Self::Disk, Self::Net, Self::Resource, Self::PeerDevice];

    /// Returns the command that sets this group.
    #[must_use]
    pub const fn command(self) -> &'static str {
        match self {
            Self::Disk => "disk-options",
            Self::Net => "net-options",
            Self::Resource => "resource-options",
            Self::PeerDevice => "peer-device-options",
        }
    }

    /// Returns the section that holds this group in a file.
    #[must_use]
    pub const fn section(self) -> Section {
        match self {
            Self::Disk | Self::PeerDevice => Section::Disk,
            Self::Net => Section::Net,
            Self::Resource => Section::Options,
        }
    }

    /// The options of this group, in the order of the option table.
    pub fn specs(self) -> impl Iterator<Item = &'static OptionSpec> {
        section(self.section()).filter(move |spec| match self {
            // Both nodes must agree on the size, so only `resize` changes it. A checksum table outlasts any override.
            Self::Disk => !["size", "checksums", "checksum-disk"].contains(&spec.name),
            Self::PeerDevice => PEER_DEVICE.contains(&spec.name),
            Self::Net | Self::Resource => true,
        })
    }

    /// Finds an option of this group by its name or an alias.
    #[must_use]
    pub fn find(self, name: &str) -> Option<&'static OptionSpec> {
        self.specs().find(|spec| spec.name == name || spec.aliases.contains(&name))
    }
}

/// Whether an option can go from one cluster to another: it is no program or path, and no part of the authentication.
pub fn is_portable(name: &str) -> bool {
    let spec = [Section::Net, Section::Disk, Section::Options].into_iter().find_map(|section| find(section, name));
    spec.is_some_and(|spec| !matches!(spec.kind, Kind::Text(_)) || name.ends_with("-alg"))
        && !["tls", "cram-hmac-alg"].contains(&name)
}

/// Options of the disk section that DRBD 9 has for each peer.
const PEER_DEVICE: [&str; 7] =
    ["resync-rate", "c-plan-ahead", "c-delay-target", "c-fill-target", "c-max-rate", "c-min-rate", "bitmap"];

/// The DRBD versions that have an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Generation {
    /// The option exists only in DRBD 8.4.
    Eight,
    /// The option exists only in DRBD 9.
    Nine,
    /// Both DRBD 8.4 and 9.
    Both,
    /// The option exists only in shimai.
    Ours,
}

/// The unit of a number without a suffix, and of the stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A plain count.
    One,
    /// Bytes.
    Byte,
    /// Sectors of 512 bytes.
    Sector,
    /// KiB.
    Kibibyte,
    /// KiB per second.
    KibibytePerSecond,
    /// Seconds.
    Second,
    /// Tenths of a second.
    Tenth,
    /// Milliseconds.
    Millisecond,
    /// Pages of 4 KiB.
    Page,
}

impl Unit {
    /// Returns the unit's size in bytes, for converting suffixed values. It is 1 for units that are not sizes.
    #[must_use]
    pub const fn scale(self) -> u64 {
        match self {
            Self::Sector => 512,
            Self::Kibibyte | Self::KibibytePerSecond => 1024,
            _ => 1,
        }
    }

    /// The suffix that means the unit itself.
    #[must_use]
    pub const fn suffix(self) -> &'static str {
        match self {
            Self::Sector => "s",
            Self::Kibibyte | Self::KibibytePerSecond => "k",
            _ => "",
        }
    }

    /// Returns the unit's name for messages.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::One => "",
            Self::Byte => "bytes",
            Self::Sector => "sectors",
            Self::Kibibyte => "KiB",
            Self::KibibytePerSecond => "KiB/s",
            Self::Second => "s",
            Self::Tenth => "tenths of a second",
            Self::Millisecond => "ms",
            Self::Page => "pages of 4 KiB",
        }
    }
}

/// The type of an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The option's value is a number within a range.
    Number {
        /// The number's unit.
        unit: Unit,
        /// The lowest value that the option may have, in `unit`.
        min: u64,
        /// The highest value that the option may have, in `unit`.
        max: u64,
    },
    /// A number or a keyword.
    NumberOr {
        /// The lowest number that the option may have.
        min: u64,
        /// The highest number that the option may have.
        max: u64,
        /// The allowed keywords.
        words: &'static [&'static str],
    },
    /// One of these keywords.
    Choice(&'static [&'static str]),
    /// `yes` or `no`; bare means yes, `no-NAME` means no.
    Boolean,
    /// `off`, or an interval such as `30d`.
    Interval,
    /// Text of at most that many bytes.
    Text(usize),
    /// The option takes no value.
    Flag,
    /// One word or several.
    Words,
}

/// The definition of one option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OptionSpec {
    /// The section that contains the option.
    pub section: Section,
    /// The option's name.
    pub name: &'static str,
    /// The type and range of the value.
    pub kind: Kind,
    /// The default, in file syntax, or `None` if the option is unset by default.
    pub default: Option<&'static str>,
    /// The DRBD versions that have the option.
    pub generation: Generation,
    /// Older names of the option, which are still accepted.
    pub aliases: &'static [&'static str],
    /// True if shimai acts on the option.
    pub effect: bool,
    /// A one-sentence description.
    pub help: &'static str,
}

impl OptionSpec {
    /// Describes the allowed values for messages: `1 to 600 (tenths of a second)`, `A, B, C`, `yes, no`.
    #[must_use]
    pub fn allowed(&self) -> String {
        match self.kind {
            Kind::Number { unit, min, max } => {
                let suffix = unit.suffix();
                let words = if unit.words().is_empty() { String::new() } else { format!(" ({})", unit.words()) };
                format!("{min}{suffix} to {max}{suffix}{words}")
            }
            Kind::NumberOr { min, max, words } => format!("{}, {min} to {max}", words.join(", ")),
            Kind::Choice(words) => words.join(", "),
            Kind::Boolean => "yes, no".to_owned(),
            Kind::Interval => "off, or an interval such as 12h or 30d".to_owned(),
            Kind::Text(limit) => format!("text of at most {limit} bytes"),
            Kind::Flag => "no value".to_owned(),
            Kind::Words => "names".to_owned(),
        }
    }
}

/// Finds `name` (or an older name of it) in a section.
#[must_use]
pub fn find(section: Section, name: &str) -> Option<&'static OptionSpec> {
    TABLE.iter().find(|spec| spec.section == section && (spec.name == name || spec.aliases.contains(&name)))
}

/// The options of a section, in the order of the table.
pub fn section(section: Section) -> impl Iterator<Item = &'static OptionSpec> {
    TABLE.iter().filter(move |spec| spec.section == section)
}

/// Defines `TABLE` from compact rows.
macro_rules! table {
    ($($section:ident { $(
        $name:literal $kind:expr, $default:expr, $generation:ident, $effect:literal, [$($alias:literal)*] $help:literal;
    )+ })+) => {
        /// Every option of DRBD 8.4, DRBD 9 and shimai.
        pub const TABLE: &[OptionSpec] = &[$($(OptionSpec {
            section: Section::$section,
            name: $name,
            kind: $kind,
            default: $default,
            generation: Generation::$generation,
            aliases: &[$($alias),*],
            effect: $effect,
            help: $help,
        },)+)+];
    };
}

const fn number(unit: Unit, min: u64, max: u64) -> Kind {
    Kind::Number { unit, min, max }
}

const HANDLER: Kind = Kind::Text(super::lexer::STRING_LIMIT);
const NAME: Kind = Kind::Text(63);
const QUORUM: Kind = Kind::NumberOr { min: 1, max: 32, words: &["off", "majority", "all"] };
const YES: Option<&str> = Some("yes");
const NO: Option<&str> = Some("no");

table! {
    Global {
        "usage-count" Kind::Choice(&["yes", "no", "ask"]), Some("ask"), Both, false, []
            "Take part in DRBD's usage statistics; shimai never reports anything.";
        "minor-count" number(Unit::One, 1, 255), Some("32"), Both, false, [] "Expected number of devices.";
        "dialog-refresh" number(Unit::Second, 0, 600), Some("1"), Both, false, []
            "Refresh interval of the startup countdown; 0 means never.";
        "disable-ip-verification" Kind::Flag, None, Both, false, []
            "Do not check that the configured address belongs to this host.";
        "udev-always-use-vnr" Kind::Flag, None, Both, false, []
            "Include the volume number in link names, even for a single volume.";
        "cmd-timeout-short" number(Unit::Second, 0, 900), Some("5"), Both, false, []
            "Timeout for quick administrative commands.";
        "cmd-timeout-medium" number(Unit::Second, 0, 900), Some("121"), Both, false, []
            "Timeout for administrative commands that use the disk or the network.";
        "cmd-timeout-long" number(Unit::Second, 0, 900), Some("600"), Both, false, []
            "Timeout for long administrative commands.";
    }
    Options {
        "cpu-mask" Kind::Text(4096), None, Both, false, [] "CPUs for the resource's threads, as a hexadecimal mask.";
        "on-no-data-accessible" Kind::Choice(OnNoData::WORDS), Some("io-error"), Both, true, []
            "What happens to a request when no up-to-date copy is reachable.";
        "auto-promote" Kind::Boolean, YES, Nine, false, [] "Become Primary when the device is opened for writing.";
        "peer-ack-window" number(Unit::Sector, 2048, 204_800), Some("4096"), Nine, false, []
            "Amount of written data after which peers are notified of the writes that reached all nodes.";
        "peer-ack-delay" number(Unit::Millisecond, 1, 10_000), Some("100"), Nine, false, []
            "Idle time after which the Primary notifies peers of the writes that reached all nodes.";
        "twopc-timeout" number(Unit::Tenth, 50, 600), Some("300"), Nine, false, []
            "Timeout for a state change that all nodes must agree on.";
        "twopc-retry-timeout" number(Unit::Tenth, 1, 50), Some("1"), Nine, false, []
            "Delay before retrying a state change that collided with another.";
        "auto-promote-timeout" number(Unit::Tenth, 0, 600), Some("20"), Nine, false, []
            "How long opening the device waits for a promotion.";
        "max-io-depth" number(Unit::One, 4, 4_294_967_295), Some("8000"), Nine, false, []
            "Maximum number of requests in flight; further requests wait.";
        "quorum" QUORUM, Some("off"), Nine, true, []
            "Number of nodes that must be reachable to allow writes. Needs the cluster manager.";
        "on-no-quorum" Kind::Choice(OnNoData::WORDS), Some("suspend-io"), Nine, true, []
            "What happens to a request without quorum.";
        "quorum-minimum-redundancy" QUORUM, Some("off"), Nine, true, []
            "Number of nodes in the quorum that must have up-to-date data.";
        "on-suspended-primary-outdated" Kind::Choice(OnSuspendedPrimaryOutdated::WORDS), Some("disconnect"), Nine, false, []
            "What happens to a suspended Primary whose peers have continued without it.";
        "split-brain-undo" Kind::Boolean, YES, Ours, true, []
            "Save the data that this node loses in a split brain before it is overwritten.";
        "split-brain-undo-retention" number(Unit::Second, 60, 31_536_000), Some("604800"), Ours, true, []
            "How long the saved split-brain data is kept.";
        "split-brain-undo-reserve" number(Unit::Byte, 0, 1 << 50), Some("256M"), Ours, true, []
            "Free space that the saved data must leave on the state directory's file system.";
        "drbd8-api-compatibility" Kind::Boolean, NO, Nine, false, [] "Let DRBD 8 tools query this resource.";
    }
    Net {
        "protocol" Kind::Choice(ReplicationProtocol::WORDS), Some("C"), Both, true, []
            "When a write is acknowledged: A when it is sent, B when the peer has received it, C when the peer has written it.";
        "timeout" number(Unit::Tenth, 1, 600), Some("60"), Both, true, []
            "How long the peer may take to reply; must be lower than connect-int and ping-int.";
        "max-epoch-size" number(Unit::One, 1, 20_000), Some("2048"), Both, true, []
            "Maximum number of writes between two barriers.";
        "barrier-delay" number(Unit::Millisecond, 0, 100), Some("10"), Ours, true, []
            "In protocol C with a shimai peer, how soon after the last write its disk is flushed if no client requests a flush; 0 behaves like DRBD.";
        "resync-compression" Kind::Choice(&["none", "lz4"]), Some("none"), Ours, true, []
            "Compress resync data if both nodes enable it; applies from the next connection.";
        "resync-controller" Kind::Choice(&["drbd", "auto"]), Some("drbd"), Ours, true, []
            "With auto, a resync from a shimai peer paces itself, and compares by digest after a crash.";
        "connect-int" number(Unit::Second, 1, 120), Some("10"), Both, true, [] "Interval between connection attempts.";
        "ping-int" number(Unit::Second, 1, 120), Some("10"), Both, true, []
            "Idle time after which the link is checked with a ping.";
        "sndbuf-size" number(Unit::Byte, 0, 10 << 20), Some("0"), Both, true, []
            "Send buffer size, from the next connection; 0 lets the system choose.";
        "rcvbuf-size" number(Unit::Byte, 0, 10 << 20), Some("0"), Both, true, []
            "Receive buffer size, from the next connection; 0 lets the system choose.";
        "ko-count" number(Unit::One, 0, 200), Some("7"), Both, true, []
            "Number of timeouts after which the peer is disconnected; 0 means never.";
        "allow-two-primaries" Kind::Boolean, NO, Both, true, []
            "Allow both nodes to be Primary at once; needs protocol C.";
        "cram-hmac-alg" NAME, None, Both, true, []
            "Digest algorithm for authenticating the peer with the shared secret.";
        "shared-secret" NAME, None, Both, true, [] "The secret for authenticating the peer.";
        "after-sb-0pri" Kind::Choice(AfterSb0Pri::WORDS), Some("disconnect"), Both, true, []
            "Policy for resolving a split brain when no node is Primary.";
        "after-sb-1pri" Kind::Choice(AfterSb1Pri::WORDS), Some("disconnect"), Both, true, []
            "Policy for resolving a split brain when one node is Primary.";
        "after-sb-2pri" Kind::Choice(AfterSb2Pri::WORDS), Some("disconnect"), Both, true, []
            "Policy for resolving a split brain when both nodes are Primary.";
        "always-asbp" Kind::Boolean, NO, Both, true, []
            "Apply the split-brain policies even if the nodes may have diverged earlier in their history.";
        "rr-conflict" Kind::Choice(RrConflict::WORDS), Some("disconnect"), Both, true, []
            "What to do if a Primary would become a resync target; auto-discard acts like disconnect.";
        "ping-timeout" number(Unit::Tenth, 1, 300), Some("5"), Both, true, []
            "How long the peer may take to reply to a ping.";
        "data-integrity-alg" NAME, None, Both, true, [] "Digest sent with every write and checked by the peer.";
        "tcp-cork" Kind::Boolean, YES, Both, false, [] "Let the system combine small packets.";
        "on-congestion" Kind::Choice(OnCongestion::WORDS), Some("block"), Both, true, []
            "What to do when the link is congested; values other than block need protocol A.";
        "congestion-fill" number(Unit::Sector, 0, 20_971_520), Some("0"), Both, true, []
            "Amount of data in flight that counts as congestion; 0 turns this check off.";
        "congestion-extents" number(Unit::One, 67, 65_534), Some("1237"), Both, true, []
            "Number of extents with unconfirmed writes that counts as congestion.";
        "csums-alg" NAME, None, Both, true, [] "Digest algorithm that lets a resync skip identical blocks.";
        "csums-after-crash-only" Kind::Boolean, NO, Both, true, [] "Compare digests only in the resync after a crash.";
        "verify-alg" NAME, None, Both, true, []
            "Digest algorithm for online verification; it must be the same on both nodes.";
        "use-rle" Kind::Boolean, YES, Both, true, [] "Compress bitmaps on the wire.";
        "socket-check-timeout" number(Unit::Tenth, 0, 300), Some("0"), Both, false, []
            "Timeout for the first exchange on a new socket; 0 means ping-timeout.";
        "fencing" Kind::Choice(Fencing::WORDS), Some("dont-care"), Nine, true, []
            "What a Primary does before it continues without its peer.";
        "max-buffers" number(Unit::Page, 32, 131_072), Some("2048"), Both, true, []
            "Memory for data received from the peer; writes always get at least 1024 pages.";
        "unplug-watermark" number(Unit::One, 1, 131_072), Some("128"), Eight, false, []
            "Number of queued requests at which the backing device is unplugged.";
        "allow-remote-read" Kind::Boolean, YES, Nine, false, []
            "Read from this peer if the local disk cannot serve the read.";
        "transport" NAME, Some("tcp"), Nine, false, [] "The transport for the connection.";
        "load-balance-paths" Kind::Boolean, NO, Nine, false, [] "Use all paths at once.";
        "tls" Kind::Boolean, NO, Nine, true, []
            "Use TLS between two shimai nodes, from the next connection. Unset: yes if a cluster of both runs the resource.";
        "tls-keyring" number(Unit::One, 0, 4_294_967_295), None, Nine, false, [] "Kernel keyring with the keys.";
        "tls-privkey" number(Unit::One, 0, 4_294_967_295), None, Nine, false, []
            "Kernel key that holds the private key.";
        "tls-certificate" number(Unit::One, 0, 4_294_967_295), None, Nine, false, []
            "Kernel key that holds the certificate.";
        "rdma-ctrl-rcvbuf-size" number(Unit::Byte, 0, 10 << 20), Some("0"), Nine, false, []
            "Receive buffer of the RDMA control stream.";
        "rdma-ctrl-sndbuf-size" number(Unit::Byte, 0, 10 << 20), Some("0"), Nine, false, []
            "Send buffer of the RDMA control stream.";
        "_name" NAME, None, Nine, false, [] "The peer's name as shown in status.";
    }
    Disk {
        "size" number(Unit::Sector, 0, 1 << 41), Some("0"), Both, true, []
            "Size of the volume; 0 uses the whole backing device.";
        "max-bio-bvecs" number(Unit::One, 0, 128), Some("0"), Eight, false, []
            "Maximum number of segments in one request to the backing device.";
        "on-io-error" Kind::Choice(OnIoError::WORDS), Some("detach"), Both, true, []
            "What to do when the backing device fails.";
        "fencing" Kind::Choice(Fencing::WORDS), Some("dont-care"), Eight, true, []
            "What a Primary does before it continues without its peer.";
        "disk-barrier" Kind::Boolean, NO, Both, true, []
            "Order writes with barriers on the backing device; shimai accepts this but uses flushes, like kernel DRBD.";
        "disk-flushes" Kind::Boolean, YES, Both, true, [] "Flush the backing device between epochs.";
        "disk-drain" Kind::Boolean, YES, Both, true, []
            "Finish the writes of an epoch before starting the next; shimai always does this.";
        "md-flushes" Kind::Boolean, YES, Both, true, [] "Flush the metadata device after writing to it.";
        "resync-after" Kind::Text(255), None, Both, true, ["after"]
            "Resync only after this volume (RESOURCE/VOLUME, or a minor number) on the same node has finished.";
        "al-extents" number(Unit::One, 0, 65_534), Some("1237"), Both, true, []
            "Number of 4 MiB extents in the activity log, at least 67; more extents mean fewer log writes but a longer resync after a crash.";
        "al-updates" Kind::Boolean, YES, Both, false, []
            "Maintain the activity log; without it, a crash causes a full resync.";
        "discard-zeroes-if-aligned" Kind::Boolean, YES, Both, false, []
            "Use discards of aligned ranges to write zeroes.";
        "disable-write-same" Kind::Boolean, NO, Both, false, [] "Never pass write-same to the backing device.";
        "disk-timeout" number(Unit::Tenth, 0, 6000), Some("0"), Both, true, []
            "Treat the backing device as failed if it does not complete a request within this time; 0 means never.";
        "read-balancing" Kind::Choice(ReadBalancing::WORDS), Some("prefer-local"), Both, true, []
            "Which node serves reads while both copies are up to date; when-congested-remote acts like prefer-local.";
        "rs-discard-granularity" number(Unit::Byte, 0, 1 << 20), None, Both, true, []
            "Resync zeroed ranges of this size by discarding; 0 is never. Unset: any zeroed range, if the peer is shimai.";
        "checksums" Kind::Choice(&["on", "off"]), Some("off"), Ours, true, []
            "Keep a checksum for each block, check every read, and heal damaged blocks from another copy.";
        "checksum-disk" Kind::Text(255), None, Ours, true, []
            "File or device for the checksums; auto is a file in the state directory. Unset: the space behind the data.";
        "checksum-cache" number(Unit::Byte, 0, 1 << 40), Some("0"), Ours, true, []
            "Memory for the cached checksums of this volume; 0 chooses it by the memory of the machine.";
        "scrub-interval" Kind::Interval, Some("30d"), Ours, true, []
            "Time between two checks of all blocks against their checksums.";
        "scrub-rate" number(Unit::KibibytePerSecond, 0, 4_194_304), Some("0"), Ours, true, []
            "Highest rate of a scheduled scrub; 0 lets it pace itself.";
        "use-bmbv" Kind::Boolean, NO, Eight, false, [] "Obsolete since DRBD 8.4: use the merge function of the backing device.";
        "resync-rate" number(Unit::KibibytePerSecond, 1, 8_388_608), Some("250"), Both, true, ["rate"]
            "Resync rate if c-plan-ahead is 0, and the initial rate otherwise.";
        "c-plan-ahead" number(Unit::Tenth, 0, 300), Some("20"), Both, true, []
            "Planning horizon of the resync rate controller; 0 selects a fixed rate.";
        "c-delay-target" number(Unit::Tenth, 1, 100), Some("10"), Both, true, []
            "Target latency of resync requests, used if c-fill-target is 0.";
        "c-fill-target" number(Unit::Sector, 0, 1_048_576), Some("100"), Both, true, []
            "Amount of resync data to keep in flight.";
        "c-max-rate" number(Unit::KibibytePerSecond, 0, 4_194_304), Some("102400"), Both, true, []
            "Maximum resync rate.";
        "c-min-rate" number(Unit::KibibytePerSecond, 0, 4_194_304), Some("250"), Both, true, []
            "Resync rate that is maintained during application I/O; 0 means that a resync never yields to applications.";
        "bitmap" Kind::Boolean, YES, Nine, false, [] "Keep a bitmap for this peer.";
        "resync-without-replication" Kind::Boolean, YES, Nine, false, []
            "Allow a resync with a peer that receives no replicated writes.";
        "peer-tiebreaker" Kind::Boolean, YES, Nine, false, [] "Use this diskless peer as a tiebreaker for quorum.";
        "block-size" number(Unit::Byte, 512, 4096), Some("512"), Nine, false, [] "Logical block size of the device.";
        "discard-granularity" number(Unit::Byte, 0, 128 << 20), None, Nine, false, []
            "Discard granularity of the device; 0 disables discards.";
        "max-bio-size" number(Unit::Byte, 512, 1 << 20), Some("1048576"), Nine, false, []
            "Largest request size of the device.";
        "diskless" Kind::Boolean, NO, Nine, false, [] "The node is intentionally diskless.";
    }
    Startup {
        "wfc-timeout" number(Unit::Second, 0, 300_000), Some("0"), Both, true, []
            "How long to wait for the peer at startup; 0 means indefinitely.";
        "degr-wfc-timeout" number(Unit::Second, 0, 300_000), Some("0"), Both, true, []
            "Replaces wfc-timeout if this node crashed as Primary without its peer.";
        "outdated-wfc-timeout" number(Unit::Second, 0, 300_000), Some("0"), Both, true, []
            "Replaces wfc-timeout if the peer is known to be outdated.";
        "wait-after-sb" Kind::Boolean, NO, Both, true, [] "Keep waiting if a split brain prevents the connection.";
        "stacked-timeouts" Kind::Flag, None, Both, false, [] "Use these timeouts also for stacked resources.";
        "become-primary-on" Kind::Words, None, Eight, false, []
            "Nodes (or both) that become Primary when the service starts.";
    }
    Proxy {
        "memlimit" number(Unit::Byte, 0, 1 << 63), None, Both, false, [] "Memory limit of DRBD Proxy.";
        "read-loops" number(Unit::One, 0, 1 << 31), None, Both, false, [] "Number of consecutive reads by the proxy.";
        "compression" NAME, None, Both, false, [] "Compress in the proxy.";
        "bwlimit" number(Unit::Byte, 0, 1 << 63), None, Both, false, [] "Bandwidth limit of the proxy.";
        "sndbuf-size" number(Unit::Byte, 0, 1 << 63), None, Both, false, [] "Send buffer of the proxy.";
        "rcvbuf-size" number(Unit::Byte, 0, 1 << 63), None, Both, false, [] "Receive buffer of the proxy.";
        "ping-timeout" number(Unit::Tenth, 0, 300), None, Both, false, [] "Ping timeout of the proxy.";
        "sockopt-keepalive" Kind::Boolean, None, Both, false, [] "Keep the proxy's idle sockets alive.";
    }
    Handlers {
        "pri-on-incon-degr" HANDLER, None, Both, true, [] "Called when a Primary has lost its last good copy.";
        "pri-lost-after-sb" HANDLER, None, Both, true, []
            "Called when a Primary has lost a split-brain decision and cannot be demoted.";
        "pri-lost" HANDLER, None, Both, true, [] "Called when a Primary would have to become a resync target.";
        "initial-split-brain" HANDLER, None, Both, true, []
            "Called when a split brain is detected, before any automatic resolution.";
        "split-brain" HANDLER, None, Both, true, []
            "Called when a split brain is detected and cannot be resolved automatically.";
        "fence-peer" HANDLER, None, Both, true, ["outdate-peer"]
            "Called when a Primary must make sure that its peer cannot write.";
        "unfence-peer" HANDLER, None, Both, true, [] "Called when the peer is up to date again.";
        "local-io-error" HANDLER, None, Both, true, [] "Called when the backing device fails.";
        "before-resync-target" HANDLER, None, Both, true, [] "Called before this node becomes a resync target.";
        "after-resync-target" HANDLER, None, Both, true, [] "Called after a resync to this node has finished.";
        "before-resync-source" HANDLER, None, Both, true, [] "Called before this node becomes a resync source.";
        "out-of-sync" HANDLER, None, Both, true, [] "Called when online verification finds differences.";
        "quorum-lost" HANDLER, None, Nine, true, [] "Called when a volume of a Primary loses quorum.";
        "disconnected" HANDLER, None, Nine, false, [] "Called when a connection is lost.";
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::number;

    #[test]
    fn option_names_are_unique_within_a_section() {
        for (at, spec) in TABLE.iter().enumerate() {
            for name in spec.aliases.iter().chain([&spec.name]) {
                let found = TABLE.iter().position(|other| {
                    other.section == spec.section && (other.name == *name || other.aliases.contains(name))
                });
                assert_eq!(found, Some(at), "{name}");
            }
        }
    }

    #[test]
    fn every_default_is_allowed() {
        for spec in TABLE {
            if let Some(default) = spec.default {
                assert_eq!(number::check(spec, default), Ok(()), "{}", spec.name);
            }
        }
    }
}
