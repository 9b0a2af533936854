//! Rewrites the history from `crm_simulate` as a real cluster would have recorded it.
//!
//! The simulator omits what reveals changed parameters: injected results have a missing or wrong digest, and no result
//! lists the reloadable parameters. Cancelled monitors stay in the history, with a cancel record. All rounds also run
//! within one second, which hides the order of events across nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai::cluster::configuration::digest;

use crate::generator::{PARAMETERS, RandomCluster, primitive_of};

/// The timeout of every monitor in these clusters: the default.
const TIMEOUT: Duration = Duration::from_secs(20);

/// How many seconds ago the first round starts. Each round takes two, with stops in the second.
const START_SECONDS_AGO: u64 = 20;

/// A history builder that corrects the status section after each round.
#[derive(Debug, Default)]
pub(crate) struct HistoryBuilder {
    /// Maps the digest of all parameters to the digest of the non-reloadable ones.
    restart_digests: BTreeMap<String, String>,
    rounds: u64,
    /// The timestamp assigned to each operation record, by node and identity.
    times: BTreeMap<String, u64>,
}

/// A line of the status section, with the node and service that it belongs to.
struct Line<'a> {
    text: &'a str,
    node: &'a str,
    service: &'a str,
}

fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    let mut node = "";
    let mut service = "";
    text.lines().map(move |text| {
        if text.contains("<node_state ") {
            node = attribute(text, "id").unwrap_or_default();
        } else if text.contains("<lrm_resource ") {
            service = attribute(text, "id").unwrap_or_default();
        }
        Line { text, node, service }
    })
}

/// Returns the attributes that identify an operation record within its node.
fn identity(line: &str) -> [Option<&str>; 3] {
    ["id", "operation_key", "call-id"].map(|name| attribute(line, name))
}

fn attribute<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let begin = line.find(&format!(" {name}=\""))? + name.len() + 3;
    line[begin..].split('"').next()
}

fn without(line: &str, name: &str) -> String {
    match attribute(line, name) {
        Some(old) => line.replace(&format!(" {name}=\"{old}\""), ""),
        None => line.to_owned(),
    }
}

impl HistoryBuilder {
    /// Returns the corrected form of `after`, which Pacemaker produced from `before`.
    pub(crate) fn correct(&mut self, cluster: &RandomCluster, before: &str, after: &str) -> String {
        self.rounds += 1;
        let parameters = cluster.parameters();
        for all in parameters.values() {
            let fixed = all.iter().filter(|(name, _)| *name == PARAMETERS[0]);
            let fixed = fixed.map(|(name, value)| (name.clone(), value.clone())).collect();
            self.restart_digests.insert(digest::of(all, None), digest::of(&fixed, None));
        }
        // An injected result gets the digest of that operation's previous record. A failure record may be older, so it
        // is not used.
        let mut known: BTreeMap<(&str, &str, &str), &str> = BTreeMap::new();
        let mut same: BTreeMap<(&str, [Option<&str>; 3]), &str> = BTreeMap::new();
        for line in lines(before) {
            let (Some(key), Some(digest)) = (attribute(line.text, "operation_key"), attribute(line.text, "op-digest"))
            else {
                continue;
            };
            same.insert((line.node, identity(line.text)), digest);
            if !line.text.contains("_last_failure_0") {
                known.insert((line.node, line.service, key), digest);
            }
        }
        let mut fixed: Vec<String> = Vec::new();
        for line in lines(after) {
            let Some(key) = attribute(line.text, "operation_key").filter(|_| line.text.contains("<lrm_rsc_op ")) else {
                fixed.push(line.text.to_owned());
                continue;
            };
            if key.contains("_cancel_") {
                let ended = format!(" id=\"{}\"", key.replace("_cancel_", "_monitor_"));
                let begin = fixed.iter().rposition(|line| line.contains("<lrm_resource ")).unwrap_or_default();
                let kept: Vec<String> = fixed.drain(begin..).filter(|line| !line.contains(&ended)).collect();
                fixed.extend(kept);
                continue;
            }
            let is_repeated = !key.ends_with("_0");
            let present = || {
                let parameters = parameters.get(primitive_of(line.service)).cloned().unwrap_or_default();
                digest::of(&parameters, is_repeated.then_some(TIMEOUT))
            };
            let own = same.get(&(line.node, identity(line.text)));
            let digest = own.or_else(|| known.get(&(line.node, line.service, key)));
            let digest = digest.map_or_else(present, |digest| (*digest).to_owned());
            let mut text = without(line.text, "op-digest");
            if let Some(at) = attribute(line.text, "last-rc-change") {
                let seconds: u64 = at.parse().unwrap_or_default();
                let position = 2 * self.rounds + u64::from(key.ends_with("_stop_0"));
                let known = format!("{} {:?}", line.node, identity(line.text));
                let time = *self.times.entry(known).or_insert((seconds + position).saturating_sub(START_SECONDS_AGO));
                text = text.replace(&format!(" last-rc-change=\"{at}\""), &format!(" last-rc-change=\"{time}\""));
            }
            for name in ["op-force-restart", "op-restart-digest"] {
                text = without(&text, name);
            }
            let reload = match self.restart_digests.get(&digest) {
                Some(fixed) => format!(" op-force-restart=\" {} \" op-restart-digest=\"{fixed}\"", PARAMETERS[0]),
                None => String::new(),
            };
            fixed.push(text.replace("/>", &format!(" op-digest=\"{digest}\"{reload}/>")));
        }
        fixed.join("\n")
    }
}
