//! The options of `shimaid`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, ValueEnum, value_parser};
use shimai_engine::{AllowedClient, NbdLimits};
use shimai_io::backend::{self, Preference};
use shimai_manager::agents::{DEVICE_TIMEOUT_SECONDS, FrontEnd};

use super::otlp::OtlpEndpoint;

/// Runs replicated volumes and serves them over NBD.
#[derive(Clone, Debug, Parser)]
#[command(name = "shimaid", version, max_term_width = 100)]
pub struct Arguments {
    /// Configuration file; by default, the file that drbdadm would use
    #[arg(long, short = 'c', value_name = "FILE", env = "SHIMAI_CONFIG")]
    pub config: Option<PathBuf>,
    /// Name of this node in the configuration; by default, the host name
    #[arg(long, value_name = "NAME", env = "SHIMAI_NODE")]
    pub node: Option<String>,
    /// Directory for the admin and NBD sockets
    #[arg(long, value_name = "DIR", env = "SHIMAI_RUN_DIR", default_value = "/run/shimai")]
    pub run_dir: PathBuf,
    /// Directory for persistent state: the volumes and snapshots of the default pool, the cluster store, checkpoints,
    /// split-brain undo snapshots and disk sizes; created at start
    #[arg(long, value_name = "DIR", env = "SHIMAI_STATE_DIR", default_value = "/var/lib/shimai")]
    pub state_dir: PathBuf,
    /// Serve NBD over TCP, one port for each resource, counted up from this one; a resource keeps its port
    #[arg(long, value_name = "ADDRESS:PORT", env = "SHIMAI_NBD_LISTEN")]
    pub nbd_listen: Option<SocketAddr>,
    /// Also serve NBD to virtual machines over vsock, with consecutive ports as for TCP
    #[arg(long, value_name = "PORT")]
    pub nbd_vsock: Option<u32>,
    /// Use TLS on the NBD ports, with server-cert.pem, server-key.pem and ca-cert.pem from this directory; reloaded on
    /// SIGHUP
    #[arg(long, value_name = "DIR", env = "SHIMAI_NBD_TLS_CERTIFICATES")]
    pub nbd_tls_certificates: Option<PathBuf>,
    /// What NBD clients must provide when TLS is configured; verify-peer by default
    #[arg(long, value_name = "MODE", requires = "nbd_tls_certificates")]
    pub nbd_tls: Option<TlsMode>,
    /// Allow clients with a certificate for NAME to open this volume, and refuse all other access; can be repeated
    #[arg(long, value_name = "RESOURCE[/VOLUME]=NAME", requires = "nbd_tls_certificates")]
    pub nbd_allow: Vec<AllowedClient>,
    /// Maximum number of NBD connections per resource; one host can use half of them
    #[arg(long, value_name = "N", default_value_t = NbdLimits::DEFAULT.clients as u16, value_parser = value_parser!(u16).range(1..=3000))]
    pub nbd_max_clients: u16,
    /// Memory limit for the requests and replies of all NBD clients of a resource
    #[arg(long, value_name = "MIB", default_value_t = NbdLimits::DEFAULT.memory_bytes >> 20, value_parser = value_parser!(u64).range(256..=1 << 20))]
    pub nbd_memory: u64,
    /// Stop reading from an NBD connection while it has this much data in flight
    #[arg(long, value_name = "MIB", default_value_t = NbdLimits::DEFAULT.client_bytes >> 20, value_parser = value_parser!(u64).range(1..=1 << 20))]
    pub nbd_client_memory: u64,
    /// Close NBD connections that are idle for this long; by default, never
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u32).range(1..))]
    pub nbd_idle_timeout: Option<u32>,
    /// Certificates for `net { tls yes; }`: the same files as for NBD, issued for this node's name; reloaded on SIGHUP
    #[arg(long, value_name = "DIR", env = "SHIMAI_LINK_TLS_CERTIFICATES")]
    pub link_tls_certificates: Option<PathBuf>,
    /// Serve health checks, metrics, events and the console over HTTP
    #[arg(long, value_name = "ADDRESS:PORT", env = "SHIMAI_HTTP_LISTEN")]
    pub http_listen: Option<SocketAddr>,
    /// Use TLS on the HTTP port, with server-cert.pem and server-key.pem from this directory; reloaded on SIGHUP
    #[arg(long, value_name = "DIR", env = "SHIMAI_HTTP_TLS_CERTIFICATES", requires = "http_listen")]
    pub http_tls_certificates: Option<PathBuf>,
    /// Require a password except for health checks; the file has lines `viewer NAME:PASSWORD` and `operator NAME:PASSWORD`,
    /// and is reloaded on SIGHUP
    #[arg(long, value_name = "FILE", env = "SHIMAI_HTTP_USERS", requires = "http_listen")]
    pub http_users: Option<PathBuf>,
    /// Host names to accept in HTTP requests, besides IP addresses, localhost and the node's name
    #[arg(long, value_name = "NAME", env = "SHIMAI_HTTP_HOSTS", value_delimiter = ',', requires = "http_listen")]
    pub http_host: Vec<String>,
    /// Serve HAProxy's agent-check on this address
    #[arg(long, value_name = "ADDRESS:PORT", env = "SHIMAI_AGENT_LISTEN")]
    pub agent_listen: Option<SocketAddr>,
    /// Send the metrics to this OpenTelemetry collector, over OTLP/HTTP
    #[arg(long, value_name = "URL", env = "SHIMAI_OTLP_ENDPOINT", value_parser = OtlpEndpoint::parse)]
    pub otlp_endpoint: Option<OtlpEndpoint>,
    /// Interval between two exports to the OpenTelemetry collector
    #[arg(long, value_name = "SECONDS", default_value_t = 15, value_parser = value_parser!(u64).range(1..=3600))]
    pub otlp_interval: u64,
    /// Poll for this long before sleeping, while requests arrive that quickly; lowers latency but uses more CPU
    #[arg(long, value_name = "MICROSECONDS", default_value_t = 0, value_parser = value_parser!(u64).range(0..=10_000))]
    pub busy_poll: u64,
    /// Watchdog that resets this node if it loses its lease; opened only if a fence device uses it (`stonith create ID
    /// watchdog`)
    #[arg(long, value_name = "DEVICE", env = "SHIMAI_WATCHDOG", default_value = "/dev/watchdog")]
    pub watchdog: PathBuf,
    /// On a poison pill, run this program with `reboot` or `off` instead of stopping the machine; for nodes in containers
    #[arg(long, value_name = "PROGRAM", env = "SHIMAI_SELF_FENCE")]
    pub self_fence: Option<PathBuf>,
    /// Run as an arbiter, which only votes: it reads no configuration and serves no volumes
    #[arg(long, conflicts_with_all = ["up", "nbd_listen", "nbd_vsock"])]
    pub arbiter: bool,
    /// Use the page cache for backing disks instead of direct I/O
    #[arg(long)]
    pub buffered: bool,
    /// Exit when the parent process with this ID exits
    #[arg(long, value_name = "PROCESS", hide = true)]
    pub parent: Option<i32>,
    /// Bring up all resources at start
    #[arg(long)]
    pub up: bool,
    /// Serve all resources over NBD on this one TCP port, each by its export name (recommended over --nbd-listen)
    #[arg(long, value_name = "ADDRESS:PORT", env = "SHIMAI_NBD_SHARED_LISTEN", conflicts_with = "arbiter")]
    pub nbd_shared_listen: Option<SocketAddr>,
    /// How to perform I/O; auto, the default, uses io_uring where the kernel allows it, and otherwise epoll and disk threads
    #[arg(long, value_name = "BACKEND", env = backend::ENV_VAR)]
    #[arg(value_parser = PossibleValuesParser::new(Preference::NAMES).try_map(|name| name.parse::<Preference>()))]
    pub io_backend: Option<Preference>,
    /// The default kind of local block device; auto is ublk from Linux 6.16 on, else nbd, else fuse
    #[arg(long, value_name = "KIND", env = "SHIMAI_DEVICE_FRONT_END", default_value_t)]
    #[arg(value_parser = PossibleValuesParser::new(FrontEnd::NAMES).try_map(|name| name.parse::<FrontEnd>()))]
    pub device_front_end: FrontEnd,
    /// How long local block devices wait for the next daemon if this one dies; then their requests fail
    #[arg(long, value_name = "SECONDS", env = "SHIMAI_DEVICE_TIMEOUT", default_value_t = DEVICE_TIMEOUT_SECONDS)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub device_timeout: u64,
    /// On SIGTERM, leave the volumes and block devices to the next daemon; run `shimai guard-devices` outside this container
    #[arg(long, env = "SHIMAI_POD_MODE")]
    pub pod_mode: bool,
    /// The most memory for the cached checksums of all volumes; the default depends on the machine's memory
    #[arg(long, value_name = "MIB", env = "SHIMAI_CHECKSUM_MEMORY", value_parser = value_parser!(u64).range(1..=1 << 20))]
    pub checksum_memory: Option<u64>,
    /// Run no resource agents, handlers, alerts, fence agents or other configured programs; volumes and virtual IPs still work
    #[arg(long, env = "SHIMAI_NO_PROGRAMS")]
    pub no_programs: bool,
    /// Pools on the file system of DIR leave this share of it free, for other programs; can be repeated
    #[arg(long, value_name = "DIR=PERCENT", value_parser = KeepFree::parse)]
    pub(crate) keep_free: Vec<KeepFree>,
    /// Refuse to set up this directory pool on the file system of / or /var, as when its disk is not mounted; can be repeated
    #[arg(long, value_name = "POOL")]
    pub(crate) dedicated_pool: Vec<String>,
    /// Use pools in memory or on shared storage without --force, and without a health warning; for tests with disposable data
    #[arg(long, env = "SHIMAI_ALLOW_UNSAFE_POOLS", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) allow_unsafe_pools: bool,
    /// Only check the options, and exit; `shimai replace-daemon` asks the installed program this way
    #[arg(long, hide = true)]
    pub check_replacement: bool,
}

impl Arguments {
    pub(crate) fn nbd_limits(&self) -> NbdLimits {
        NbdLimits {
            clients: self.nbd_max_clients.into(),
            memory_bytes: self.nbd_memory << 20,
            client_bytes: self.nbd_client_memory << 20,
            idle: self.nbd_idle_timeout.map(|seconds| Duration::from_secs(seconds.into())),
        }
    }
}

/// The share of a directory's file system that pools leave free.
#[derive(Clone, Debug)]
pub(crate) struct KeepFree {
    pub(crate) directory: PathBuf,
    pub(crate) percent: u8,
}

#[derive(Debug, thiserror::Error)]
#[error("expected an absolute path and a percentage up to 90, such as /var/lib/kubelet=25")]
struct KeepFreeError;

impl KeepFree {
    fn parse(text: &str) -> Result<Self, KeepFreeError> {
        let (directory, percent) = text.rsplit_once('=').ok_or(KeepFreeError)?;
        let parsed = Self { directory: directory.into(), percent: percent.parse().map_err(|_| KeepFreeError)? };
        if parsed.percent <= 90 && parsed.directory.is_absolute() { Ok(parsed) } else { Err(KeepFreeError) }
    }
}

/// The TLS requirement for NBD clients on TCP. The values are named as in nbdkit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TlsMode {
    /// TLS is optional
    On,
    /// TLS is required
    Require,
    /// TLS is required, with a client certificate that chains to ca-cert.pem
    VerifyPeer,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definitions_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn keep_free_needs_an_absolute_path_and_a_percentage() {
        assert_eq!(KeepFree::parse("/absent=90").unwrap().percent, 90);
        for text in ["/", "25", "=25", "/=", "/=91", "/=-1", "kubelet=25"] {
            assert!(KeepFree::parse(text).is_err(), "{text}");
        }
    }
}
