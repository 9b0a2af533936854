//! The options of `demo`.

use clap::Args;

use super::cluster::Flaw;
use crate::drill::SharedOptions;

/// Options of `demo`.
#[derive(Args, Clone, Debug)]
pub struct Demo {
    /// Leave both nodes running, and keep their files
    #[arg(long, conflicts_with = "cluster")]
    pub keep: bool,
    /// How long the load runs before and after the crash
    #[arg(long, value_name = "SECONDS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub seconds: u64,
    /// Demonstrate a cluster instead: three nodes with a copy each, and a drill that injects each failure once
    #[arg(long)]
    pub cluster: bool,
    /// Add a deliberate flaw to the cluster, to show that the drill finds it
    #[arg(long, requires = "cluster")]
    pub flaw: Option<Flaw>,
    /// The options for running and reporting the drill.
    #[command(flatten)]
    pub shared_options: SharedOptions,
}
