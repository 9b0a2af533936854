//! The state that all calls share.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use tonic::Status;

use crate::Daemon;
use crate::exclusion::{Exclusion, Subject};
use crate::node::{OpenDevices, Records};

/// The settings of a [`Driver`].
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct DriverOptions {
    /// Name of this node, as shimaid has it
    #[arg(long, env = "SHIMAI_NODE", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub node: String,
    /// Run directory of shimaid; the driver records its mounts in the subdirectory csi
    #[arg(long, env = "SHIMAI_RUN_DIR", value_name = "DIR", default_value = "/run/shimai")]
    pub run_dir: PathBuf,
    /// Fail a call after this time; its work continues, and the caller can repeat it
    #[arg(long, value_name = "SECONDS", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub timeout: u32,
    /// How long staging waits for a volume that is busy or attached to another node
    #[arg(long, value_name = "SECONDS", default_value_t = 20)]
    pub attach_wait: u32,
}

/// A handle of the driver, for the gRPC services and the Kubernetes controllers.
///
/// Errors have the codes of the CSI specification. After `Aborted`, `DeadlineExceeded` and `Unavailable` the change may
/// still happen, and the caller should repeat the call.
#[derive(Clone)]
pub struct Driver(Arc<Shared>);

struct Shared {
    options: DriverOptions,
    daemon: Daemon,
    exclusion: Exclusion,
    records: Records,
    open_devices: OpenDevices,
}

impl Driver {
    /// Creates the driver. The daemon need not run yet.
    #[must_use]
    pub fn new(options: DriverOptions) -> Self {
        let timeout = Duration::from_secs(options.timeout.into());
        Self(Arc::new(Shared {
            daemon: Daemon::new(&options.run_dir, timeout),
            exclusion: Exclusion::new(timeout),
            records: Records::new(options.run_dir.join("csi")),
            open_devices: OpenDevices::default(),
            options,
        }))
    }

    /// The name of this node.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.0.options.node
    }

    /// The client for this node's daemon.
    #[must_use]
    pub fn daemon(&self) -> &Daemon {
        &self.0.daemon
    }

    pub(crate) fn records(&self) -> &Records {
        &self.0.records
    }

    pub(crate) fn open_devices(&self) -> &OpenDevices {
        &self.0.open_devices
    }

    pub(crate) fn attach_wait(&self) -> Duration {
        Duration::from_secs(self.0.options.attach_wait.into())
    }

    /// Runs the work of a call by the rules of [`Exclusion::run`].
    pub(crate) async fn exclusively<T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
        &self,
        call: &'static str,
        subject: Subject,
        work: impl FnOnce(Self) -> F,
    ) -> Result<T, Status> {
        self.0.exclusion.run(call, subject, Box::pin(work(self.clone()))).await
    }
}
