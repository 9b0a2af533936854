//! Describes the copies of a multi-copy resource, for `status`, `why` and the warnings of a report.

#[cfg(test)]
mod tests;

use shimai_control::copies::{CopyDetail, CopyStatus, VerifyStatus};
use shimai_control::split_brain::size;
use shimai_model::advice::Advice;
use shimai_model::finding::{Code, Finding, why_on};
use shimai_model::shell;

/// The lines that `status` prints: a summary, and one line for each copy that is not a current member of the in-sync set.
pub fn status_lines(name: &str, status: &CopyStatus) -> Vec<String> {
    if status.copies.is_empty() {
        return status.problem.iter().map(|problem| format!("{name}: {problem}")).collect();
    }
    let in_sync = status.in_sync_count();
    let listed = status.disks().count();
    let minimum = status.minimum;
    let mut lines =
        vec![format!("{name}: {in_sync} of {listed} copies are in the in-sync set; the minimum is {minimum}")];
    let facts =
        status.lacks_quorum.then(|| below_minimum(minimum)).into_iter().chain(status.disks().filter_map(copy_fact));
    lines.extend(facts.map(|fact| format!("{name}: {fact}")));
    for verify in &status.verify {
        let number = verify.volume;
        let percent = verify.done_percent;
        lines.extend(verify.is_running.then(|| format!("{name}/{number}: verify is {percent} % done")));
        lines.extend(findings(verify).into_iter().map(|fact| format!("{name}/{number}: warning: {fact}")));
    }
    lines
}

fn below_minimum(minimum: usize) -> String {
    format!("fewer than {minimum} copies are in sync and reachable, so no write is acknowledged")
}

fn copy_fact(copy: &CopyDetail) -> Option<String> {
    let node = &copy.node;
    let amount = size(copy.marked_kib * 1024);
    Some(match copy.lag_ms {
        Some(lag_ms) if copy.is_asynchronous => {
            let seconds = seconds(lag_ms);
            format!("the asynchronous copy on {node} is {seconds} s behind")
        }
        None if copy.is_asynchronous => {
            format!("the copy on {node} is asynchronous; its lag is not known on this node")
        }
        _ if copy.is_synchronized == Some(false) && copy.marked_kib > 0 => {
            format!("the copy on {node} needs a resync of {amount}")
        }
        _ if !copy.is_in_sync_set => format!("the copy on {node} is not in the in-sync set"),
        _ => return None,
    })
}

fn seconds(milliseconds: u64) -> String {
    format!("{}.{}", milliseconds / 1000, milliseconds % 1000 / 100)
}

/// What a verify has found, one sentence each.
pub fn findings(verify: &VerifyStatus) -> Vec<String> {
    let outvoted = verify.outvoted_kib.iter().filter(|(_, kib)| **kib > 0).map(|(node, kib)| {
        let amount = size(kib * 1024);
        format!("the copy on {node} is outvoted: {amount} differ from the majority")
    });
    let amount = size(verify.undecided_kib * 1024);
    let undecided =
        (verify.undecided_kib > 0).then(|| format!("{amount} differ between the copies, without a majority"));
    outvoted.chain(undecided).collect()
}

/// The problems of a resource's copies, the most urgent first.
pub fn warnings(name: &str, status: &CopyStatus) -> Vec<Finding> {
    let mut found = Vec::from_iter(record_problem(name, status));
    if status.lacks_quorum {
        let rule = "a write needs the minimum of copies; on-no-quorum decides whether requests wait or fail";
        let command = format!(
            "shimai status    (then bring back a node or a disk; to continue a volume without them: shimai volume set {name} quorum=off)"
        );
        let offline = status.disks().filter(|it| it.is_offline && !it.is_asynchronous).map(|it| &it.node);
        found.push(Code::BelowMinimum.finding(name, below_minimum(status.minimum), rule, command).on_nodes(offline));
    }
    for copy @ CopyDetail { node, .. } in status.copies.iter().filter(|copy| status.awaited.contains(&copy.node)) {
        let fact = format!("replies to clients wait for the copy on {node}");
        let rule =
            "a copy of the in-sync set must have every acknowledged write, until the cluster removes it from that set";
        found.push(Code::Stalled.finding(name, fact, rule, next_command(name, status, copy)).on_node(node));
    }
    for CopyDetail { node, .. } in status.copies.iter().filter(|host| host.is_diskless && host.is_offline) {
        let fact = format!("the diskless host {node} is offline");
        let rule = "a diskless host has no copy, so the volume is as redundant as before";
        let command = format!(
            "systemctl start shimaid    (on {node}; if that node is lost for good: shimai volume remove-copy {name} {node})"
        );
        found.push(Code::Replica.finding(name, fact, rule, command).on_node(node));
    }
    for copy @ CopyDetail { node, .. } in status.disks() {
        let (fact, rule, command) = match &copy.reason {
            Some(reason) => (
                format!("the copy on {node} is not synchronized: {reason}"),
                "the Primary resyncs each copy that is connected and has a usable disk",
                next_command(name, status, copy),
            ),
            None if !copy.is_in_sync_set && !copy.is_asynchronous && status.in_sync_count() > 0 => (
                format!("the copy on {node} is not in the in-sync set"),
                "a copy joins the in-sync set when its resync has finished, and cannot take over before",
                Advice::command(&["wait-sync", name]).on(node),
            ),
            None => continue,
        };
        found.push(Code::CopyBehind.finding(name, fact, rule, command).on_node(node).following(name));
    }
    for verify in &status.verify {
        for fact in findings(verify) {
            let rule = "a failover would change what applications read";
            let verb = if verify.undecided_kib > 0 { "differences" } else { "repair" };
            found.push(Code::CopiesDiffer.finding(
                name,
                fact,
                rule,
                format!("shimai {verb} {name}/{}", verify.volume, name = shell::quote(name)),
            ));
        }
    }
    found
}

/// Why this host does not act on the cluster's record of the copies.
fn record_problem(name: &str, status: &CopyStatus) -> Option<Finding> {
    let problem = status.problem.as_ref()?;
    let (rule, command) = if status.is_alone {
        let rule = "a node that was promoted outside the cluster connects to no other host";
        (rule, "shimai cluster resume    (when the other members are back)".into())
    } else if status.copies.is_empty() {
        let rule =
            "the hosts of a resource with more than two hosts or a quorum connect only after its first primary --force";
        (rule, Advice::force_primary(name).note("once, on the node whose data to keep"))
    } else {
        ("the cluster's record of the copies decides which of them connect and which may serve", "shimai status".into())
    };
    Some(Code::Replica.finding(name, problem, rule, command))
}

/// The next command for a copy that is not synchronized. For this node's own copy, the reason or the explanation of its
/// disk or link has one.
fn next_command(name: &str, status: &CopyStatus, copy: &CopyDetail) -> Advice {
    match &copy.node {
        node if copy.is_offline => format!(
            "systemctl start shimaid    (on {node}; if that node is lost for good: shimai volume replace-copy {name} {node} NODE)").into(),
        _ if copy.is_resyncing => Advice::command(&["wait-sync", name]),
        node if *node != status.node => why_on(name, node),
        _ => Advice::default(),
    }
}

/// What `primary --force` on node `own` would discard. `None` if that copy has every acknowledged write.
pub fn force_warning(name: &str, own: &str, is_inconsistent: bool, status: &CopyStatus) -> Option<String> {
    let copy = status.copies.iter().find(|copy| copy.node == own).filter(|copy| !copy.is_in_sync_set)?;
    let others: Vec<&str> = status.disks().filter(|it| it.is_in_sync_set).map(|it| it.node.as_str()).collect();
    if others.is_empty() {
        return None;
    }
    let others = others.join(", ");
    Some(match copy.lag_ms {
        _ if is_inconsistent => format!(
            "{name}: the copy on {own} is Inconsistent: blank, or a mixture of old and new blocks. A volume may have the \
             consistent snapshot before-resync-{own}. This will discard the data of these nodes: {others}"
        ),
        Some(lag_ms) if copy.is_asynchronous => {
            let seconds = seconds(lag_ms);
            format!(
                "{name}: the asynchronous copy on {own} is at most {seconds} s behind; this will discard the writes \
                 of that time, which only these nodes have: {others}"
            )
        }
        None if copy.is_asynchronous => format!(
            "{name}: the lag of the asynchronous copy on {own} is unknown; this will discard the writes that only these \
             nodes have: {others}"
        ),
        _ => format!(
            "{name}: the copy on {own} is not in the in-sync set; this will discard the writes that only these nodes \
             have: {others}"
        ),
    })
}
