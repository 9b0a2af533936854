//! The options of `shimaid`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};

use super::telemetry::Collector;
use crate::engine::{AllowedClient, NbdLimits};

/// Runs replicated volumes and serves them over NBD.
#[derive(Clone, Debug, Parser)]
#[command(name = "shimaid", version, max_term_width = 100)]
pub struct Arguments {
    /// The configuration file; where DRBD's tools look if not given
    #[arg(long, short = 'c', value_name = "FILE", env = "SHIMAI_CONFIG")]
    pub config: Option<PathBuf>,
    /// Be this node of the configuration; the host name if not given
    #[arg(long, value_name = "NAME", env = "SHIMAI_NODE")]
    pub node: Option<String>,
    /// Where the sockets are
    #[arg(long, value_name = "DIR", env = "SHIMAI_RUN_DIR", default_value = "/run/shimai")]
    pub run_dir: PathBuf,
    /// What must survive a restart and is on none of the disks: how large each was when its metadata was written, what this node
    /// lost in split brains; made at the start
    #[arg(long, value_name = "DIR", env = "SHIMAI_STATE_DIR", default_value = "/var/lib/shimai")]
    pub state_dir: PathBuf,
    /// Serve NBD over TCP, one port for each resource, counted up from this one; a resource keeps its port
    #[arg(long, value_name = "ADDRESS:PORT", env = "SHIMAI_NBD_LISTEN")]
    pub nbd_listen: Option<SocketAddr>,
    /// Serve NBD to virtual machines as well, on vsock ports counted in the same way
    #[arg(long, value_name = "PORT")]
    pub nbd_vsock: Option<u32>,
    /// Serve those ports with TLS: a folder with server-cert.pem, server-key.pem and ca-cert.pem; read again at SIGHUP
    #[arg(long, value_name = "DIR", env = "SHIMAI_NBD_TLS_CERTIFICATES")]
    pub nbd_tls_certificates: Option<PathBuf>,
    /// What is asked of clients there; verify-peer if not given
    #[arg(long, value_name = "MODE", requires = "nbd_tls_certificates")]
    pub nbd_tls: Option<TlsMode>,
    /// Let a client whose certificate has this name open this; may be given several times, and all else is refused then
    #[arg(long, value_name = "RESOURCE[/VOLUME]=NAME", requires = "nbd_tls_certificates")]
    pub nbd_allow: Vec<AllowedClient>,
    /// NBD connections to each resource, half of them from one host
    #[arg(long, value_name = "N", default_value_t = NbdLimits::DEFAULT.clients as u16, value_parser = value_parser!(u16).range(1..=3000))]
    pub nbd_max_clients: u16,
    /// Data that the NBD clients of each resource may have in memory
    #[arg(long, value_name = "MIB", default_value_t = NbdLimits::DEFAULT.memory_bytes >> 20, value_parser = value_parser!(u64).range(256..=1 << 20))]
    pub nbd_memory: u64,
    /// Data in flight from which on a connection is not read from
    #[arg(long, value_name = "MIB", default_value_t = NbdLimits::DEFAULT.client_bytes >> 20, value_parser = value_parser!(u64).range(1..=1 << 20))]
    pub nbd_client_memory: u64,
    /// Close NBD connections that ask nothing for so long; never if not given
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u32).range(1..))]
    pub nbd_idle_timeout: Option<u32>,
    /// For `net { tls yes; }`: a folder as for NBD, with a certificate for this node's name; read again at SIGHUP
    #[arg(long, value_name = "DIR", env = "SHIMAI_LINK_TLS_CERTIFICATES")]
    pub link_tls_certificates: Option<PathBuf>,
    /// Serve health checks, metrics, events and the status page
    #[arg(long, value_name = "ADDRESS:PORT", env = "SHIMAI_HTTP_LISTEN")]
    pub http_listen: Option<SocketAddr>,
    /// Serve them with TLS: a folder with server-cert.pem and server-key.pem; read again at SIGHUP
    #[arg(long, value_name = "DIR", env = "SHIMAI_HTTP_TLS_CERTIFICATES", requires = "http_listen")]
    pub http_tls_certificates: Option<PathBuf>,
    /// Ask for a password for all but health checks: lines `viewer NAME:PASSWORD` and `operator NAME:PASSWORD`; read again at SIGHUP
    #[arg(long, value_name = "FILE", env = "SHIMAI_HTTP_USERS", requires = "http_listen")]
    pub http_users: Option<PathBuf>,
    /// Names by which that port is called, besides addresses, localhost and the node's name
    #[arg(long, value_name = "NAME", env = "SHIMAI_HTTP_HOSTS", value_delimiter = ',', requires = "http_listen")]
    pub http_host: Vec<String>,
    /// Answer HAProxy's agent-check
    #[arg(long, value_name = "ADDRESS:PORT", env = "SHIMAI_AGENT_LISTEN")]
    pub agent_listen: Option<SocketAddr>,
    /// Send the metrics to this OpenTelemetry collector, over OTLP/HTTP
    #[arg(long, value_name = "URL", env = "SHIMAI_OTLP_ENDPOINT", value_parser = Collector::at)]
    pub otlp_endpoint: Option<Collector>,
    /// How often
    #[arg(long, value_name = "SECONDS", default_value_t = 15, value_parser = value_parser!(u64).range(1..=3600))]
    pub otlp_interval: u64,
    /// Look for work so long before sleeping, while it comes that soon: less latency for more CPU
    #[arg(long, value_name = "MICROSECONDS", default_value_t = 0, value_parser = value_parser!(u64).range(0..=10_000))]
    pub busy_poll: u64,
    /// The watchdog that ends this node when it has lost its lease; opened only if a fencing device says so (`stonith create ID
    /// watchdog`)
    #[arg(long, value_name = "DEVICE", env = "SHIMAI_WATCHDOG", default_value = "/dev/watchdog")]
    pub watchdog: PathBuf,
    /// Run this, with `reboot` or `off`, instead of ending the machine when a poison pill says so: for nodes that are containers
    #[arg(long, value_name = "PROGRAM", env = "SHIMAI_SELF_FENCE")]
    pub self_fence: Option<PathBuf>,
    /// Only vote: read no configuration, serve no volume, and join a cluster as its arbiter
    #[arg(long, conflicts_with_all = ["up", "nbd_listen", "nbd_vsock"])]
    pub arbiter: bool,
    /// Use the page cache for backing stores
    #[arg(long)]
    pub buffered: bool,
    /// End when the process with this number, which has started this one, ends
    #[arg(long, value_name = "PROCESS", hide = true)]
    pub parent: Option<i32>,
    /// Bring all resources up at the start
    #[arg(long)]
    pub up: bool,
}

/// Runs replicated volumes and serves them over NBD.
#[derive(Clone, Debug, Parser)]
#[command(name = "shimaid", version, max_term_width = 100)]
#[non_exhaustive]
pub struct Invocation {
    // Callers build `Arguments` by literal, so further options are added to this struct.
    /// The other options.
    #[command(flatten)]
    pub arguments: Arguments,
    /// Serve all resources over NBD on this one TCP port, each by its export name (recommended over --nbd-listen)
    #[arg(long, value_name = "ADDRESS:PORT", env = "SHIMAI_NBD_SHARED_LISTEN", conflicts_with = "arbiter")]
    pub nbd_shared_listen: Option<SocketAddr>,
}

impl From<Arguments> for Invocation {
    fn from(arguments: Arguments) -> Self {
        Self { arguments, nbd_shared_listen: None }
    }
}

impl Arguments {
    pub(super) fn nbd_limits(&self) -> NbdLimits {
        NbdLimits {
            clients: self.nbd_max_clients.into(),
            memory_bytes: self.nbd_memory << 20,
            client_bytes: self.nbd_client_memory << 20,
            idle: self.nbd_idle_timeout.map(|seconds| Duration::from_secs(seconds.into())),
        }
    }
}

/// What is asked of NBD clients over TCP, in nbdkit's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TlsMode {
    /// Nothing: they may use TLS
    On,
    /// TLS
    Require,
    /// TLS, and a certificate that ca-cert.pem vouches for
    VerifyPeer,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_definitions_are_consistent() {
        Arguments::command().debug_assert();
    }
}
