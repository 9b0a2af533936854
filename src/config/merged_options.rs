//! Converts the options of one scope to typed values, applying inheritance and defaults.

use std::collections::BTreeMap;
use std::time::Duration;

use super::checksums::ChecksumConfig;
use super::legacy;
use super::number;
use super::options::{self, Kind, Section, Unit};
use super::syntax::{OptionLine, Options};
use super::value::{
    AfterSb0Pri, AfterSb1Pri, AfterSb2Pri, DiskOptions, Fencing, NetOptions, OnCongestion, OnIoError, OnNoData,
    OnSuspendedPrimaryOutdated, PeerDeviceOptions, Quorum, ReadBalancing, ReplicationProtocol, ResourceOptions,
    RrConflict, Startup,
};

/// The smallest activity log. DRBD 8.3 files may ask for less; like DRBD's tools, shimai accepts them and uses this
/// value.
const AL_EXTENTS_MIN: u32 = 67;

/// The effective options of one section, merged from several scopes. Later scopes override earlier ones.
#[derive(Clone)]
pub(super) struct MergedOptions<'a> {
    section: Section,
    lines: BTreeMap<&'static str, &'a OptionLine>,
}

impl<'a> MergedOptions<'a> {
    /// Merges `scopes`, which are ordered from the most general scope to the most specific.
    pub(super) fn new(section: Section, scopes: &[&'a Options]) -> Self {
        let lines = scopes.iter().flat_map(|options| &options.0);
        Self { section, lines: lines.map(|line| (line.spec.name, line)).collect() }
    }

    /// Returns the effective line for the option `name`.
    pub(super) fn line(&self, name: &str) -> Option<&'a OptionLine> {
        self.lines.get(name).copied()
    }

    /// Returns the explicitly configured value of `name`, ignoring its default.
    pub(super) fn explicit(&self, name: &str) -> Option<&'a str> {
        self.line(name).map(|line| line.value.as_str())
    }

    pub(super) fn text(&self, name: &str) -> Option<&'a str> {
        self.explicit(name).or_else(|| options::find(self.section, name)?.default)
    }

    fn string(&self, name: &str) -> Option<String> {
        self.text(name).filter(|text| !text.is_empty()).map(str::to_owned)
    }

    fn unit(&self, name: &str) -> Unit {
        match options::find(self.section, name).map(|spec| spec.kind) {
            Some(Kind::Number { unit, .. }) => unit,
            _ => Unit::One,
        }
    }

    /// Returns a numeric option in its own unit. The parser has already validated it.
    pub(super) fn number(&self, name: &str) -> u64 {
        let limit = self.line(name).and_then(|line| legacy::clamped(line.spec, &line.value));
        limit.or_else(|| number::parse(self.text(name)?, self.unit(name)).ok()).unwrap_or_default()
    }

    fn number_u32(&self, name: &str) -> u32 {
        u32::try_from(self.number(name)).unwrap_or(u32::MAX)
    }

    fn bytes(&self, name: &str) -> u64 {
        self.number(name).saturating_mul(self.unit(name).scale())
    }

    pub(super) fn duration(&self, name: &str) -> Duration {
        let count = self.number(name);
        match self.unit(name) {
            Unit::Tenth => Duration::from_millis(count.saturating_mul(100)),
            Unit::Millisecond => Duration::from_millis(count),
            _ => Duration::from_secs(count),
        }
    }

    pub(super) fn is_enabled(&self, name: &str) -> bool {
        self.text(name) == Some("yes")
    }

    /// Returns a keyword option. `fallback` repeats the table's default, and is used only if the table has none.
    fn choice<T>(&self, name: &str, from_word: impl Fn(&str) -> Option<T>, fallback: T) -> T {
        self.text(name).and_then(from_word).unwrap_or(fallback)
    }

    pub(super) fn quorum(&self, name: &str) -> Quorum {
        match self.text(name) {
            None | Some("off") => Quorum::Off,
            Some("majority") => Quorum::Majority,
            Some("all") => Quorum::All,
            Some(count) => count.parse().map_or(Quorum::Off, Quorum::Count),
        }
    }
}

/// Builds the connection options. `disks` holds the volumes' disk settings, because the strictest `fencing` in either
/// section applies.
pub(super) fn net(net: &MergedOptions, disks: &[MergedOptions]) -> NetOptions {
    let strictest = disks.iter().filter_map(|disk| disk.explicit("fencing")).filter_map(Fencing::from_word).max();
    let fencing = net.explicit("fencing").and_then(Fencing::from_word).max(strictest);
    NetOptions {
        tls: net.is_enabled("tls"),
        is_tls_set: net.explicit("tls").is_some(),
        protocol: net.choice("protocol", ReplicationProtocol::from_word, ReplicationProtocol::C),
        timeout: net.duration("timeout"),
        connect_int: net.duration("connect-int"),
        ping_int: net.duration("ping-int"),
        ping_timeout: net.duration("ping-timeout"),
        ko_count: net.number_u32("ko-count"),
        socket_check_timeout: net.duration("socket-check-timeout"),
        max_epoch_size: net.number_u32("max-epoch-size"),
        barrier_delay: net.duration("barrier-delay"),
        resync_compression: net.text("resync-compression") == Some("lz4"),
        max_buffers: net.number_u32("max-buffers"),
        unplug_watermark: net.number_u32("unplug-watermark"),
        sndbuf_size: net.bytes("sndbuf-size"),
        rcvbuf_size: net.bytes("rcvbuf-size"),
        tcp_cork: net.is_enabled("tcp-cork"),
        allow_two_primaries: net.is_enabled("allow-two-primaries"),
        cram_hmac_alg: net.string("cram-hmac-alg"),
        shared_secret: net.string("shared-secret"),
        data_integrity_alg: net.string("data-integrity-alg"),
        csums_alg: net.string("csums-alg"),
        csums_after_crash_only: net.is_enabled("csums-after-crash-only"),
        verify_alg: net.string("verify-alg"),
        use_rle: net.is_enabled("use-rle"),
        after_sb_0pri: net.choice("after-sb-0pri", AfterSb0Pri::from_word, AfterSb0Pri::Disconnect),
        after_sb_1pri: net.choice("after-sb-1pri", AfterSb1Pri::from_word, AfterSb1Pri::Disconnect),
        after_sb_2pri: net.choice("after-sb-2pri", AfterSb2Pri::from_word, AfterSb2Pri::Disconnect),
        always_asbp: net.is_enabled("always-asbp"),
        rr_conflict: net.choice("rr-conflict", RrConflict::from_word, RrConflict::Disconnect),
        on_congestion: net.choice("on-congestion", OnCongestion::from_word, OnCongestion::Block),
        congestion_fill_sectors: net.number("congestion-fill"),
        congestion_extents: net.number_u32("congestion-extents"),
        allow_remote_read: net.is_enabled("allow-remote-read"),
        fencing: fencing.unwrap_or(Fencing::DontCare),
    }
}

pub(super) fn disk(disk: &MergedOptions) -> DiskOptions {
    DiskOptions {
        size_sectors: disk.number("size"),
        on_io_error: disk.choice("on-io-error", OnIoError::from_word, OnIoError::Detach),
        disk_barrier: disk.is_enabled("disk-barrier"),
        disk_flushes: disk.is_enabled("disk-flushes"),
        disk_drain: disk.is_enabled("disk-drain"),
        md_flushes: disk.is_enabled("md-flushes"),
        resync_after: disk.string("resync-after").filter(|after| after != "-1"),
        al_extents: disk.number_u32("al-extents").max(AL_EXTENTS_MIN),
        al_updates: disk.is_enabled("al-updates"),
        disk_timeout: disk.duration("disk-timeout"),
        read_balancing: disk.choice("read-balancing", ReadBalancing::from_word, ReadBalancing::PreferLocal),
        discard_zeroes_if_aligned: disk.is_enabled("discard-zeroes-if-aligned"),
        disable_write_same: disk.is_enabled("disable-write-same"),
        rs_discard_granularity: match disk.explicit("rs-discard-granularity") {
            Some(_) => disk.bytes("rs-discard-granularity"),
            None => DiskOptions::AUTOMATIC_DISCARD,
        },
        checksums: ChecksumConfig::parse(|name| disk.explicit(name)),
    }
}

pub(super) fn peer_device(disk: &MergedOptions) -> PeerDeviceOptions {
    PeerDeviceOptions {
        resync_rate: disk.bytes("resync-rate"),
        c_plan_ahead: disk.duration("c-plan-ahead"),
        c_delay_target: disk.duration("c-delay-target"),
        c_fill_target_sectors: disk.number("c-fill-target"),
        c_max_rate: disk.bytes("c-max-rate"),
        c_min_rate: disk.bytes("c-min-rate"),
        bitmap: disk.is_enabled("bitmap"),
    }
}

pub(super) fn resource(options: &MergedOptions) -> ResourceOptions {
    let outdated = OnSuspendedPrimaryOutdated::Disconnect;
    ResourceOptions {
        cpu_mask: options.string("cpu-mask"),
        on_no_data_accessible: options.choice("on-no-data-accessible", OnNoData::from_word, OnNoData::IoError),
        auto_promote: options.is_enabled("auto-promote"),
        auto_promote_timeout: options.duration("auto-promote-timeout"),
        peer_ack_window_sectors: options.number("peer-ack-window"),
        peer_ack_delay: options.duration("peer-ack-delay"),
        twopc_timeout: options.duration("twopc-timeout"),
        twopc_retry_timeout: options.duration("twopc-retry-timeout"),
        max_io_depth: options.number_u32("max-io-depth"),
        quorum: options.quorum("quorum"),
        quorum_minimum_redundancy: options.quorum("quorum-minimum-redundancy"),
        on_no_quorum: options.choice("on-no-quorum", OnNoData::from_word, OnNoData::SuspendIo),
        on_suspended_primary_outdated: options.choice(
            "on-suspended-primary-outdated",
            OnSuspendedPrimaryOutdated::from_word,
            outdated,
        ),
        split_brain_undo: options.is_enabled("split-brain-undo"),
        split_brain_undo_retention: options.duration("split-brain-undo-retention"),
        split_brain_undo_reserve: options.bytes("split-brain-undo-reserve"),
    }
}

/// Builds the `startup` options. As in DRBD's tools, the degraded and outdated timeouts are capped at `wfc-timeout`,
/// and 0 means no limit.
pub(super) fn startup(options: &MergedOptions) -> Startup {
    let wait = |name| Some(options.duration(name)).filter(|duration| !duration.is_zero());
    let wfc = wait("wfc-timeout");
    let at_most_wfc = |name| match (wait(name), wfc) {
        (Some(own), Some(wfc)) => Some(own.min(wfc)),
        (own, wfc) => own.or(wfc),
    };
    Startup {
        wfc_timeout: wfc,
        degr_wfc_timeout: at_most_wfc("degr-wfc-timeout"),
        outdated_wfc_timeout: at_most_wfc("outdated-wfc-timeout"),
        wait_after_sb: options.is_enabled("wait-after-sb"),
        become_primary_on: options
            .explicit("become-primary-on")
            .map(|names| names.split(' ').map(str::to_owned).collect())
            .unwrap_or_default(),
    }
}
