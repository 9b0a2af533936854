//! `simulate`: what the scheduler would do with a cluster that is written down in a file. About the cluster that runs the daemon is
//! asked.

use std::io::Write;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use crate::cluster::cib::Cib;
use crate::cluster::schedule;
use crate::cluster::status::Moment;
use crate::io::{clock, files};

/// Exit code: the file says something that is not supported.
const EXIT_CONFIGURATION: u8 = 10;

/// Options of `simulate`.
#[derive(Args, Clone, Debug)]
pub struct Simulate {
    /// Pacemaker's CIB with its status (`pcs cluster cib FILE`, `cibadmin --query`); `-` for standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["fail", "cut", "disk_fail"])]
    pub cib: Option<PathBuf>,
    /// This member is lost
    #[arg(long, value_name = "NODE")]
    pub fail: Vec<String>,
    /// These two do not hear each other
    #[arg(long, value_name = "NODE-NODE")]
    pub cut: Vec<String>,
    /// The disks of this node's replicated volumes fail
    #[arg(long, value_name = "NODE")]
    pub disk_fail: Vec<String>,
}

/// What `--help` says.
pub(super) const SIMULATE: &str = "\
Say what would follow if something failed now, or what the manager would do with the state in a file

With --fail, --cut and --disk-fail, each as often as needed: who would still decide, which node would serve each replicated \
volume and with whose data, and where services would go. The cluster that runs is asked, and nothing is changed.

With --cib: reads Pacemaker's configuration and status, decides as the bundled scheduler does, and prints the nodes, where each \
service is and where it goes, why it stays stopped, and the actions in an order that works. No daemon is asked. What the \
scheduler does not know is refused by its name and line, never skipped.

Exit codes: 0 if there is an answer, 10 if the file says something that is not supported, 20 if it cannot be read.";

impl Simulate {
    /// What the daemon is asked.
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        let kinds = [("--fail", &self.fail), ("--cut", &self.cut), ("--disk-fail", &self.disk_fail)];
        let said =
            kinds.into_iter().flat_map(|(name, values)| values.iter().map(move |value| format!("{name}={value}")));
        std::iter::once("simulate".to_owned()).chain(said).collect()
    }
}

/// Reads the file, decides, prints.
pub(super) fn simulate(options: &Simulate) -> anyhow::Result<u8> {
    let path = options.cib.as_ref().context("without a file the daemon is asked")?.to_string_lossy();
    let bytes = if path == "-" { files::read_standard_input() } else { files::read(&path) };
    let bytes = bytes.with_context(|| format!("cannot read {path}"))?;
    let cib = match Cib::parse(&String::from_utf8_lossy(&bytes)) {
        Ok(cib) => cib,
        Err(error) => {
            remark!("{path}: {error}");
            return Ok(EXIT_CONFIGURATION);
        }
    };
    // What has no date is as it is now.
    let now = cib.taken.unwrap_or_else(|| Moment(clock::time_of_day().as_secs()));
    write!(
        std::io::stdout(),
        "{}",
        super::language::translated(&schedule(&cib.configuration, &cib.status, now).to_string())
    )?;
    Ok(0)
}
