//! The options of `drill`.

use std::path::PathBuf;

use clap::Args;

use super::clients::ClientSpec;

/// The default of `--recovery-timeout` in seconds, enough for a cluster on ordinary machines.
const TIMEOUT_DEFAULT_SECONDS: u64 = 60;

/// Options that the drill and the cluster demo share.
#[derive(Args, Clone, Debug)]
pub struct SharedOptions {
    /// Run only the scenarios whose description has one of these words, such as `power,arbiter`
    #[arg(long, value_name = "WORDS", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Time limit for the cluster to react to a failure, and to recover afterwards
    #[arg(long = "recovery-timeout", value_name = "SECONDS")]
    #[arg(default_value_t = TIMEOUT_DEFAULT_SECONDS, value_parser = clap::value_parser!(u64).range(5..=3600))]
    pub recovery_timeout: u64,
    /// Write the report to this file: NAME.json, NAME.xml for JUnit, or text; can be repeated
    #[arg(long, value_name = "FILE")]
    pub report: Vec<PathBuf>,
}

impl SharedOptions {
    /// True if all these options have their default values.
    pub(crate) fn is_default(&self) -> bool {
        self.only.is_empty() && self.report.is_empty() && self.recovery_timeout == TIMEOUT_DEFAULT_SECONDS
    }
}

/// Options of `drill`.
#[derive(Args, Clone, Debug)]
pub struct Drill {
    /// The replicated volume, if the cluster has several
    pub resource: Option<String>,
    /// URI that the test clients use, such as nbd://10.0.0.100/data or http://10.0.0.100/; can be repeated
    #[arg(long, value_name = "URL", required = true)]
    pub client: Vec<ClientSpec>,
    /// Name of the cluster, to confirm the drill; without it, only the plan is printed
    #[arg(long, value_name = "CLUSTER")]
    pub confirm: Option<String>,
    /// Fault injector: a program that cuts power, breaks links and kills processes
    #[arg(long = "fault-injector", value_name = "PROGRAM")]
    pub hands: Option<PathBuf>,
    /// Overwrite the start of the volume and check every acknowledged write; this destroys its data
    #[arg(long)]
    pub overwrite: bool,
    /// Fail a scenario if clients wait longer than this for a reply
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub gap_max: Option<u64>,
    /// The options for running and reporting the drill.
    #[command(flatten)]
    pub shared_options: SharedOptions,
}

/// The long description in `drill --help`.
pub(crate) const DRILL_HELP: &str = "\
Inject failures and check that clients are still served

The drill inspects the cluster and runs a scenario for each possible failure. Moves and standby use ordinary commands. \
With --fault-injector, it also cuts power, breaks links and kills processes. Test clients use the cluster meanwhile and measure \
each outage. After a scenario, the drill undoes the failure and waits until the cluster has recovered.

A drill interrupts the service several times, so it only prints its plan unless you pass the cluster's name to \
--confirm. Run it on the arbiter, which can observe the failure of every node.

Exit codes: 0 if every scenario passed, 1 if the drill was not confirmed, 10 if a scenario failed, 20 if it could not \
run.";
