//! The commands and options of `shimai`, with their help texts.
//!
//! Commands and options are spelled as in `drbdadm`, so that existing habits and scripts keep working. A target is
//! `RESOURCE`, `RESOURCE/VOLUME` or `all`.

mod request;
mod split_brain;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

pub use self::split_brain::{SplitBrain, SplitBrainResolve, SplitBrainShow, SplitBrainUndo};
use super::backup::BackupCommand;
use super::configuration::StandardInput;
use super::demo::Demo;
use super::device::DeviceCommand;
use super::drill::{DRILL_HELP, Drill};
use super::groups::{Group, GroupArguments};
use super::import::Import;
use super::map::Map;
use super::monitoring::MonitoringCommand;
use super::option_changes;
use super::option_changes::OptionChanges;
use super::simulate::{SIMULATE_HELP, Simulate};
pub use super::target::Target;

/// Administers replicated volumes and the cluster that serves them.
#[derive(Clone, Debug, Parser)]
#[command(name = "shimai", version, max_term_width = 100, infer_subcommands = false, disable_help_subcommand = true)]
pub struct Arguments {
    /// The options that all commands accept.
    #[command(flatten)]
    pub common: Common,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// Options of all commands.
#[derive(Args, Clone, Debug)]
pub struct Common {
    /// Configuration file, or `-` for standard input; by default, the file that drbdadm would use
    #[arg(long, short = 'c', global = true, value_name = "FILE", env = "SHIMAI_CONFIG")]
    pub config: Option<PathBuf>,
    /// Name of this node in the configuration; by default, the host name
    #[arg(long, global = true, value_name = "NAME", env = "SHIMAI_NODE")]
    pub node: Option<String>,
    /// Directory that holds the daemon's sockets
    #[arg(long, global = true, value_name = "DIR", env = "SHIMAI_RUN_DIR", default_value = "/run/shimai")]
    pub run_dir: PathBuf,
    /// Time limit for the command; by default 60 seconds, or none for commands that wait
    #[arg(long, global = true, value_name = "SECONDS")]
    pub timeout: Option<u64>,
    #[command(flatten)]
    pub(super) io: super::io_backend::IoOptions,
    /// The configuration read from standard input (`--config -`).
    #[arg(skip)]
    pub(super) standard_input: StandardInput,
}

/// The default timeout for commands whose purpose is not to wait.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

impl Common {
    /// Returns the command's timeout, or `None` for no limit. A command that `waits` has a limit only with `--timeout`.
    #[must_use]
    pub fn deadline(&self, waits: bool) -> Option<Duration> {
        match self.timeout {
            Some(seconds) => Some(Duration::from_secs(seconds)),
            None if waits => None,
            None => Some(TIMEOUT_DEFAULT),
        }
    }

    /// The daemon's admin socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.run_dir.join("control.sock")
    }
}

/// The target of a command.
#[derive(Args, Clone, Debug)]
pub struct TargetArguments {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
}

/// The target of a command that can be forced.
#[derive(Args, Clone, Debug)]
pub struct Forced {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// Proceed even if data may be lost, or without the peer's agreement
    #[arg(long)]
    pub force: bool,
}

/// What `shimai` can do.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Create the metadata on a backing disk
    CreateMd(CreateMd),
    /// Start a resource: attach its disks and connect to the peer
    Up(TargetArguments),
    /// Stop a resource: disconnect from the peer and detach its disks
    Down(TargetArguments),
    /// Attach the backing disk
    Attach(Attach),
    /// Detach the backing disk; a Primary continues on the peer's disk
    Detach(Forced),
    /// Connect to the peer
    Connect(Connect),
    /// Disconnect from the peer
    Disconnect(Forced),
    /// Promote this node to Primary, so that clients can use the volumes
    Primary(Primary),
    /// Demote this node to Secondary
    Secondary(TargetArguments),
    /// Discard this node's data and resync everything from the peer
    Invalidate(DataLoss),
    /// Discard the peer's data and resync everything from this node
    InvalidateRemote(InvalidateRemote),
    /// Inspect or resolve a split brain, or recover discarded data
    #[command(subcommand)]
    SplitBrain(SplitBrain),
    /// Mark this node's data as Outdated
    Outdate(DataLoss),
    /// Pause the resync
    PauseSync(TargetArguments),
    /// Resume a paused resync
    ResumeSync(TargetArguments),
    /// Suspend application I/O
    SuspendIo(TargetArguments),
    /// Resume suspended application I/O
    ResumeIo(TargetArguments),
    /// Start a new data generation
    NewCurrentUuid(NewCurrentUuid),
    /// Compare all blocks with the peer and mark those that differ
    Verify(Verify),
    /// Resize a volume after its backing disks have changed size
    Resize(Resize),
    /// Wait until the peer is connected
    WaitConnect(Wait),
    /// Wait until the peer is connected and both disks are UpToDate
    WaitSync(Wait),
    /// Print both roles, as Local/Peer
    Role(TargetArguments),
    /// Print the connection state
    Cstate(TargetArguments),
    /// Print both disk states, as Local/Peer
    Dstate(TargetArguments),
    /// Show the state of the cluster, resources, disks and peers
    Status(Status),
    /// Show the status in the format of /proc/drbd
    Proc,
    /// Print the current state, then each change as it happens
    #[command(name = "events2", visible_alias = "events")]
    Events(Events),
    /// Explain the state of a resource or service, and what to do next
    Why(Why),
    /// Print the parsed configuration
    Dump(OptionalTarget),
    /// Print the parsed configuration as XML, like drbdadm
    DumpXml(OptionalTarget),
    /// Check the configuration for mistakes and risky settings
    Lint(Lint),
    /// Print a sample configuration with every option and its default
    SampleConfig,
    /// Apply configuration changes to running resources
    Adjust(Adjust),
    /// Override disk options until the next adjust; without options, remove the overrides
    DiskOptions(OptionChanges<option_changes::Disk>),
    /// Override connection options until the next adjust
    NetOptions(OptionChanges<option_changes::Net>),
    /// Override resource options until the next adjust
    ResourceOptions(OptionChanges<option_changes::Resource>),
    /// Override resync options until the next adjust
    PeerDeviceOptions(OptionChanges<option_changes::PeerDevice>),
    /// Print the generation identifiers with an explanation
    ShowGi(TargetArguments),
    /// Print the generation identifiers on one line
    GetGi(TargetArguments),
    /// Change the generation identifiers of a detached disk
    SetGi(SetGi),
    /// Print the metadata as text
    DumpMd(DumpMd),
    /// Restore metadata from the output of dump-md
    RestoreMd(RestoreMd),
    /// Erase the metadata
    WipeMd(Forced),
    /// Apply the activity log to the bitmap, as after a crash
    ApplyAl(TargetArguments),
    /// Move the metadata to the new end of a disk that grew while detached
    CheckResize(CheckResize),
    /// Backups
    #[command(flatten)]
    Backups(BackupCommand),
    /// Block devices
    #[command(flatten)]
    Devices(DeviceCommand),
    /// On a client, create a block device that stays connected through failovers
    Map(Map),
    /// Monitoring
    #[command(flatten)]
    Watching(MonitoringCommand),
    /// Convert a DRBD, Pacemaker, Corosync, rgmanager or keepalived configuration, and report its risks
    Import(Import),
    /// Stop all resources, then stop the daemon
    Shutdown,
    /// Demonstrate a pair or a cluster on this machine, with files as disks
    Demo(Demo),
    /// The web server of `demo --cluster`
    #[command(hide = true)]
    DemoPage,
    /// Inject failures and check that clients are still served
    #[command(long_about = DRILL_HELP)]
    Drill(Drill),
    /// Measure the throughput and latency of a volume
    Bench(Bench),
    /// Predict the effect of a failure, or compute a plan for a Pacemaker CIB
    #[command(long_about = SIMULATE_HELP)]
    Simulate(Simulate),
    /// What the cluster manager does
    #[command(flatten)]
    Manager(Group),
    /// Show the help for a command
    Help(GroupArguments),
}

/// Options of `create-md`.
#[derive(Args, Clone, Debug)]
pub struct CreateMd {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// Overwrite existing metadata or data
    #[arg(long)]
    pub force: bool,
    /// Metadata version; by default, existing v08 metadata stays v08 (the only version that DRBD 8.4 reads), and new disks
    /// get v09
    #[arg(long, value_name = "VERSION", value_parser = ["v08", "v09"])]
    pub format: Option<String>,
    /// Number of peers that the metadata has room for (v09 only)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=31))]
    pub max_peers: Option<u8>,
    /// Largest request size to assume for the peer until it reports its own, in bytes (0 to 1048576)
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(0..=1 << 20))]
    pub peer_max_bio_size: Option<u32>,
    /// Number of activity log stripes (1 to 1024), for metadata on a RAID
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub al_stripes: Option<u32>,
    /// Size of each stripe in KiB (4 to 16777216, a multiple of 4); 32 by default
    #[arg(long = "al-stripe-size-kB", value_name = "KIB", value_parser = stripe_blocks)]
    pub al_stripe_size: Option<StripeBlocks>,
}

/// The size of an activity log stripe, in 4 KiB blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StripeBlocks(pub u32);

#[derive(Debug, thiserror::Error)]
#[error("invalid stripe size {text:?}: expected a multiple of 4 from 4 to 16777216 KiB")]
struct InvalidStripeSize {
    text: String,
}

fn stripe_blocks(text: &str) -> Result<StripeBlocks, InvalidStripeSize> {
    let kibibytes = text.parse().ok().filter(|kibibytes: &u32| (4..=16_777_216).contains(kibibytes));
    let kibibytes = kibibytes.filter(|kibibytes| kibibytes.is_multiple_of(4));
    let blocks = kibibytes.map(|kibibytes| StripeBlocks(kibibytes / 4));
    blocks.ok_or_else(|| InvalidStripeSize { text: text.to_owned() })
}

/// Options of `attach`.
#[derive(Args, Clone, Debug)]
pub struct Attach {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// Attach a disk that is labelled for another volume, or that replaces the one its external metadata knows
    #[arg(long)]
    pub force: bool,
}

/// Options of `connect`.
#[derive(Args, Clone, Debug)]
pub struct Connect {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// In a split brain, discard this node's changes
    #[arg(long)]
    pub discard_my_data: bool,
    /// Do not save the data that this node loses in a split brain
    #[arg(long)]
    pub no_undo: bool,
}

/// Options of `primary`.
#[derive(Args, Clone, Debug)]
pub struct Primary {
    /// RESOURCE or all
    pub target: Target,
    /// Declare this node's data UpToDate, even if the peer may have newer data
    #[arg(long)]
    pub force: bool,
    /// Do not ask for confirmation, even if the peer's writes may be lost; for failover scripts
    #[arg(long, short = 'y')]
    pub yes: bool,
}

/// Options of `invalidate` and `outdate`.
#[derive(Args, Clone, Debug)]
pub struct DataLoss {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// Continue although this is the last copy with the data of a volume, or an attached device needs it
    #[arg(long)]
    pub force: bool,
}

/// Options of `invalidate-remote`.
#[derive(Args, Clone, Debug)]
pub struct InvalidateRemote {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// Do not ask for confirmation, even if the peer has writes that this node lacks
    #[arg(long, short = 'y')]
    pub yes: bool,
}

/// Options of `new-current-uuid`.
#[derive(Args, Clone, Debug)]
pub struct NewCurrentUuid {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// Declare both disks identical; on two new disks, this skips the initial resync
    #[arg(long)]
    pub clear_bitmap: bool,
}

/// Options of `verify`.
#[derive(Args, Clone, Debug)]
pub struct Verify {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// Start at this sector, or at a size with K, M or G; by default, where the last verify stopped
    #[arg(long, short = 's', value_name = "SECTOR", value_parser = shimai_config::sectors)]
    pub start: Option<u64>,
    /// Stop before this sector; if given alone, it changes the end of a running verify
    #[arg(long, short = 'S', value_name = "SECTOR", value_parser = shimai_config::sectors)]
    pub stop: Option<u64>,
    /// Verify from the start unless --start or --stop is given, wait for the end, and fail if a block differs
    #[arg(long)]
    pub wait: bool,
}

/// Options of `resize`.
#[derive(Args, Clone, Debug)]
pub struct Resize {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// New size in sectors, or with K, M or G; it can be smaller than the current size; by default, the largest that fits
    /// both disks
    #[arg(long, value_name = "SECTORS", value_parser = shimai_config::sectors)]
    pub size: Option<u64>,
    /// Grow while the peer is disconnected; the peer must have enough space when it reconnects
    #[arg(long)]
    pub assume_peer_has_space: bool,
    /// Do not resync the added space
    #[arg(long)]
    pub assume_clean: bool,
    /// Shrink even if that cuts off part of a file system, partition table or LVM volume
    #[arg(long)]
    pub force: bool,
}

/// Options of `check-resize`.
#[derive(Args, Clone, Debug)]
pub struct CheckResize {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// Use the metadata at the end of the disk, and ignore the recorded earlier position
    #[arg(long)]
    pub forget: bool,
    /// State directory, in which the daemon records the size of each disk
    #[arg(long, value_name = "DIR", env = "SHIMAI_STATE_DIR", default_value = "/var/lib/shimai")]
    pub state_dir: PathBuf,
}

/// Options of `wait-connect` and `wait-sync`.
#[derive(Args, Clone, Debug)]
pub struct Wait {
    /// RESOURCE, RESOURCE/VOLUME or all
    pub target: Target,
    /// Keep waiting while the resource is StandAlone, as after a split brain
    #[arg(long)]
    pub wait_after_sb: bool,
}

/// Options of `status`.
#[derive(Args, Clone, Debug)]
pub struct Status {
    /// RESOURCE or all
    #[arg(default_value = "all")]
    pub target: Target,
    /// Show all fields, including those with normal values
    #[arg(long, short = 'v')]
    pub verbose: bool,
    /// Show counters
    #[arg(long, short = 's')]
    pub statistics: bool,
    /// Print the volumes as JSON with DRBD's keys; for nodes and services, use `shimai cluster status --json`
    #[arg(long, short = 'j')]
    pub json: bool,
    /// Print shell variable assignments, like sh-status of DRBD 8.4
    #[arg(long, conflicts_with = "json")]
    pub shell: bool,
    /// Show only the volumes, even on a cluster member
    #[arg(long)]
    pub volumes: bool,
    /// Print the status once, like crm_mon -1; this is the default
    #[arg(long, short = '1')]
    pub one_shot: bool,
    /// Update the display on every change until interrupted, like crm_mon
    #[arg(long, short = 'w', conflicts_with_all = ["one_shot", "shell", "json"])]
    pub watch: bool,
    /// When to use colours
    #[arg(long, value_name = "WHEN", default_value = "auto", value_parser = ["auto", "always", "never"])]
    pub color: String,
    /// Also show node attributes, fail counts, members and every field of the volumes, like pcs status --full
    #[arg(long)]
    pub full: bool,
    /// Whether the program runs under the name `drbdadm` or `drbdsetup`.
    #[arg(skip)]
    pub is_drbd_tool: bool,
}

/// Options of `events`.
#[derive(Args, Clone, Debug)]
pub struct Events {
    /// RESOURCE or all
    #[arg(default_value = "all")]
    pub target: Target,
    /// Exit after printing the current state
    #[arg(long)]
    pub now: bool,
    /// Include counters
    #[arg(long)]
    pub statistics: bool,
    /// Start each line with the time (UTC)
    #[arg(long)]
    pub timestamps: bool,
    /// On a change, print all fields and counters
    #[arg(long)]
    pub full: bool,
    /// On a change, print the old and new values, as in `role:Secondary->Primary`
    #[arg(long)]
    pub diff: bool,
    /// For each line `n` on standard input, print the objects whose counters have changed
    #[arg(long, conflicts_with_all = ["now", "diff"])]
    pub poll: bool,
    /// Print one JSON object per line, with the time, and include cluster events
    #[arg(long, conflicts_with = "poll")]
    pub json: bool,
}

/// The target of a command that can do without.
#[derive(Args, Clone, Debug)]
pub struct OptionalTarget {
    /// RESOURCE or all
    #[arg(default_value = "all")]
    pub target: Target,
}

/// Options of `why`.
#[derive(Args, Clone, Debug)]
pub struct Why {
    /// RESOURCE or all
    #[arg(default_value = "all")]
    pub target: Target,
    /// Print the result or the error as one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Options of `lint`.
#[derive(Args, Clone, Debug)]
pub struct Lint {
    /// RESOURCE or all
    #[arg(default_value = "all")]
    pub target: Target,
    /// Check this file instead: a script, a runbook, keepalived.conf, corosync.conf or /etc/hosts
    #[arg(long = "file", value_name = "FILE", conflicts_with = "target")]
    pub files: Vec<String>,
    /// Print the result or the error as one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Options of `adjust`.
#[derive(Args, Clone, Debug)]
pub struct Adjust {
    /// RESOURCE or all
    #[arg(default_value = "all")]
    pub target: Target,
    /// Print the changes without applying them
    #[arg(long, short = 'd', visible_alias = "plan")]
    pub dry_run: bool,
    /// In a cluster, apply the change on all nodes of the resource or on none; each node reads its own file, and rolls back
    /// if it loses its peer
    #[arg(long)]
    pub all_nodes: bool,
    /// Restore the previous settings if the peer has not reconnected within this time
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=3600), conflicts_with = "dry_run")]
    pub trial: Option<u32>,
}

/// Options of `set-gi`.
#[derive(Args, Clone, Debug)]
pub struct SetGi {
    /// RESOURCE/VOLUME, or RESOURCE if it has one volume
    pub target: Target,
    /// Identifiers in the format of get-gi; empty and omitted fields keep their values
    #[arg(value_name = "IDENTIFIERS")]
    pub line: String,
}

/// Options of `dump-md`.
#[derive(Args, Clone, Debug)]
pub struct DumpMd {
    /// RESOURCE/VOLUME, or RESOURCE if it has one volume
    pub target: Target,
    /// Dump even if the activity log has not been applied
    #[arg(long)]
    pub force: bool,
}

/// Options of `restore-md`.
#[derive(Args, Clone, Debug)]
pub struct RestoreMd {
    /// RESOURCE/VOLUME, or RESOURCE if it has one volume
    pub target: Target,
    /// File with the dump; by default, or with `-`, standard input
    pub file: Option<PathBuf>,
    /// Overwrite existing metadata
    #[arg(long)]
    pub force: bool,
}

/// The load types that `bench --load` accepts.
const LOADS: [&str; 5] = ["read", "write", "randread", "randwrite", "randrw"];

/// Options of `bench`.
#[derive(Args, Clone, Debug)]
pub struct Bench {
    /// An NBD URI (nbd://… or nbd+unix://…), or RESOURCE[/VOLUME] on this node
    pub volume: String,
    /// Type of load; loads that write destroy the data on the volume
    #[arg(long, value_name = "LOAD", default_value = "randread", value_parser = LOADS)]
    pub load: String,
    /// Request size in bytes; with several sizes, each request picks one at random
    #[arg(long, value_name = "BYTES", value_delimiter = ',', default_values_t = [4096])]
    pub block_bytes: Vec<u32>,
    /// Requests in flight on each connection
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub depth: u32,
    /// Number of connections, each with its own thread
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub connections: u32,
    /// Duration of the measurement
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86400))]
    pub seconds: u64,
    /// Percentage of reads in the randrw load
    #[arg(long, value_name = "PERCENT", default_value_t = 70, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub read_percent: u8,
    /// Flush after this many writes; 0 means never
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub flush_every: u32,
    /// Percentage of writes that must be durable before they are acknowledged (FUA)
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub fua_percent: u8,
    /// Use only this many bytes at the start of the volume
    #[arg(long, value_name = "BYTES")]
    pub range_bytes: Option<u64>,
    /// Print JSON
    #[arg(long, short = 'j')]
    pub json: bool,
    /// Write although the volume is mounted, attached or exported, which destroys the data of that user
    #[arg(long)]
    pub force: bool,
}

impl Command {
    /// Returns the command's target, if the command applies to resources of the configuration.
    pub fn target_mut(&mut self) -> Option<&mut Target> {
        Some(match self {
            Self::CreateMd(CreateMd { target, .. })
            | Self::Attach(Attach { target, .. })
            | Self::Invalidate(DataLoss { target, .. })
            | Self::Outdate(DataLoss { target, .. })
            | Self::Why(Why { target, .. })
            | Self::Connect(Connect { target, .. })
            | Self::Primary(Primary { target, .. })
            | Self::DiskOptions(OptionChanges { target, .. })
            | Self::NetOptions(OptionChanges { target, .. })
            | Self::ResourceOptions(OptionChanges { target, .. })
            | Self::PeerDeviceOptions(OptionChanges { target, .. })
            | Self::InvalidateRemote(InvalidateRemote { target, .. })
            | Self::NewCurrentUuid(NewCurrentUuid { target, .. })
            | Self::Verify(Verify { target, .. })
            | Self::Resize(Resize { target, .. })
            | Self::CheckResize(CheckResize { target, .. })
            | Self::WaitConnect(Wait { target, .. })
            | Self::WaitSync(Wait { target, .. })
            | Self::Status(Status { target, .. })
            | Self::Events(Events { target, .. })
            | Self::Adjust(Adjust { target, .. })
            | Self::Lint(Lint { target, .. })
            | Self::DumpMd(DumpMd { target, .. })
            | Self::RestoreMd(RestoreMd { target, .. })
            | Self::SetGi(SetGi { target, .. }) => target,
            Self::Detach(forced) | Self::Disconnect(forced) | Self::WipeMd(forced) => &mut forced.target,
            Self::SplitBrain(command) => command.target_mut(),
            Self::Watching(MonitoringCommand::Differences(command)) => command.target_mut(),
            Self::Dump(on) | Self::DumpXml(on) => &mut on.target,
            Self::Up(on)
            | Self::Down(on)
            | Self::Secondary(on)
            | Self::PauseSync(on)
            | Self::ResumeSync(on)
            | Self::SuspendIo(on)
            | Self::ResumeIo(on)
            | Self::Role(on)
            | Self::Cstate(on)
            | Self::Dstate(on)
            | Self::ShowGi(on)
            | Self::GetGi(on)
            | Self::ApplyAl(on) => &mut on.target,
            Self::Proc
            | Self::SampleConfig
            | Self::Shutdown
            | Self::Demo(_)
            | Self::DemoPage
            | Self::Drill(_)
            | Self::Bench(_)
            | Self::Backups(_)
            | Self::Devices(_)
            | Self::Map(_)
            | Self::Watching(_)
            | Self::Import(_)
            | Self::Simulate(_)
            | Self::Manager(_)
            | Self::Help(_) => return None,
        })
    }
}

#[cfg(test)]
mod tests;
