//! `shimai runbook`: what to type when, with the names of this installation, as Markdown to be kept where the cluster is not needed to read it.

use super::{Report, ResourceReport};

const OF_A_CLUSTER: &str = "
## {node} needs care

Look that all is well, move everything away, and wait until the status shows nothing on {node}:

    shimai quorum explain
    shimai node standby {node}
    shimai status

Afterwards:

    shimai node unstandby {node}

## A node is lost, and nothing has taken over

    shimai cluster status

If it says that fencing or a vote is waited for, see to it that the lost machine is off. Only then: `shimai stonith confirm NAME`.

## A service has failed

    shimai timeline -1 --causes --since 1h

`shimai why NAME` says what keeps it from running. When that is mended:

    shimai resource cleanup

## Every quarter

Keep what this prints, and run `shimai drill` on the arbiter:

    shimai config save
";

const BY_HAND: &str = "
## {resource} is to go from {node} to {peer}

If Pacemaker or keepalived run it, tell them instead. End what uses it, then on {node} `shimai secondary {resource}`, and on {peer}
`shimai primary {resource}`.

## {peer} is lost, and has served {resource}

See to it that {peer} is off. Only then, on {node}: `shimai primary {resource}`.
";

const OF_A_RESOURCE: &str = "
## {resource} has one current copy, or a resync does not end

This names the command that helps. It is not `invalidate-remote`, which throws away what {peer} has, whichever is newer.

    shimai why {resource}

## A disk of {resource} has failed on {node}

Clients are served from {peer}'s. Replace {disks}, then on {node} `shimai create-md {resource}/NUMBER` and `shimai attach {resource}/NUMBER`.

## {node} and {peer} have both written to {resource}

    shimai split-brain show {resource}

End what uses it on the node that is to lose, then `shimai split-brain resolve {resource} --keep NODE`. `shimai split-brain undo {resource}`
shows there afterwards what was given up.

## Every month: {resource}

Compare both disks with `shimai verify {resource}`, and restore a backup somewhere. This shows whether anything differs:

    shimai status {resource} --statistics
";

/// The runbook of the node. Lines that are indented can be typed at any time.
#[must_use]
pub fn render(report: &Report) -> String {
    let mut text = "# Runbook of {node}\n\nWhatever has happened, look first:\n\n    shimai top -1\n".to_owned();
    let mut nodes = report.cluster.iter().flat_map(|cluster| &cluster.nodes);
    text.extend(nodes.any(|node| node.name == report.node).then_some(OF_A_CLUSTER));
    text.extend(report.resources.iter().map(of_resource));
    text.replace("{node}", &report.node)
}

fn of_resource(resource: &ResourceReport) -> String {
    let status = &resource.status;
    let disks = status
        .volumes
        .iter()
        .map(|it| format!("{} (volume {})", it.backing_dev.as_deref().unwrap_or("the disk"), it.number));
    [if status.is_granted { "" } else { BY_HAND }, OF_A_RESOURCE]
        .concat()
        .replace("{resource}", &status.name)
        .replace("{peer}", status.peers.first().map_or("the peer", |peer| &peer.name))
        .replace("{disks}", &disks.collect::<Vec<_>>().join(" or "))
}
