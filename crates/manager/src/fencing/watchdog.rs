//! Fences another node by relying on its watchdog.
//!
//! ```text
//! has it announced one? ─▶ log entry: stop feeding ─▶ its timeout passes ─▶ is it silent, and has it not rejoined?
//! ```
//!
//! A node that applies the entry stops feeding. A node that cannot has no quorum, and then feeds only if it runs
//! nothing.
//!
//! Not here: this node's own watchdog (`keeper`).

use std::time::Duration;

use crate::consensus::Consensus;
use crate::outlook::is_heard;
use shimai_cluster::fencing::built_in::{guards_whole_node, timeout_of, watchdog_wait};
use shimai_cluster::fencing::call::{Answer, Call};
use shimai_cluster::fencing::device::Verb;
use shimai_cluster::history::Report;
use shimai_cluster::state::Entry;
use shimai_io::clock;

/// The node attribute that announces an open watchdog: the timeout that the driver accepted, in milliseconds.
pub(crate) const TIMEOUT: &str = "#watchdog";

/// The node attribute that confirms that the node has applied `whole-node`.
pub(crate) const WHOLE: &str = "#whole-node";

/// The node attribute that tells a node to stop feeding its watchdog.
pub(crate) const STARVE: &str = "#starve";

/// Runs a call of the built-in watchdog agent, and returns a fence agent's result.
pub(super) async fn run(cluster: Option<&Consensus>, call: &Call) -> Answer {
    let done = match (timeout_of(&call.input), call.verb, cluster.zip(call.target.as_deref())) {
        (None, ..) => Err("timeout must be set to the timeout of the watchdogs".to_owned()),
        (_, Verb::Monitor, _) => Ok(()),
        (.., Some((cluster, node)))
            if guards_whole_node(&call.input) && cluster.latest().attribute(node, WHOLE).is_none() =>
        {
            Err(format!("{node} has not confirmed that its watchdog resets the whole node"))
        }
        (Some(least), Verb::Off | Verb::Reboot, Some((cluster, node))) => {
            starve(cluster, node, least, call.timeout).await
        }
        _ => Err("a watchdog cannot be queried".to_owned()),
    };
    Answer::Ended { code: done.is_err().into(), output: String::new(), errors: done.err().unwrap_or_default() }
}

async fn starve(cluster: &Consensus, node: &str, least: Duration, limit: Duration) -> Result<(), String> {
    let announced = cluster.latest().attribute(node, TIMEOUT).and_then(|text| text.parse::<u32>().ok());
    let announced = announced
        .ok_or_else(|| format!("{node} has not opened a watchdog; check that it has one and is in pcmk_host_list"))?;
    let wait = watchdog_wait(least.max(Duration::from_millis(announced.into())));
    if wait > limit {
        return Err(format!(
            "fencing needs {wait:?}, but the timeout is {limit:?}; raise pcmk_off_timeout and pcmk_reboot_timeout"
        ));
    }
    let order =
        Report::Attribute { node: node.to_owned(), name: STARVE.into(), value: Some(cluster.node().to_owned()) };
    let told = cluster.propose(Entry::Report(order)).await.map_err(|error| error.to_string())?;
    told.map_err(|refusal| refusal.to_string())?;
    tokio::time::sleep(wait).await;
    let is_there = cluster.members().get(node).is_some_and(|member| is_heard(clock::now(), member));
    if is_there || cluster.latest().attribute(node, STARVE).is_none() {
        return Err(format!("{node} was still alive after {wait:?}"));
    }
    Ok(())
}
