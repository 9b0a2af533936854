//! `shimai runbook`: a Markdown guide to the commands for each situation, with this installation's names. It should be
//! stored where it is readable without the cluster.

use shimai_control::status::ResourceStatus;
use shimai_model::shell;

use super::view::NodeView;

const CLUSTER_SECTION: &str = "
## Maintenance on {node}

Put the node in standby only if the cluster is healthy, and wait until no service runs on {node}:

    shimai quorum explain
    shimai top -1 && shimai node standby {node}
    shimai status

Afterwards:

    shimai node unstandby {node}

## A node is lost, and its services have not failed over

    shimai cluster status

If the cluster is waiting for fencing or quorum, make sure that the lost machine is off. Only then run `shimai stonith confirm NAME`.

## A service has failed

    shimai timeline -1 --causes --since 1h

`shimai why NAME` shows why it is not running. After you have fixed the cause:

    shimai resource cleanup

## Every quarter

Save the output of this command, and run `shimai drill` on the arbiter:

    shimai config save
";

const MANUAL_SECTION: &str = "
## Move {resource} from {node} to {peer}

If Pacemaker or keepalived manages it, move it with them. Otherwise stop its applications, run
`shimai secondary {resource}` on {node}, and run `shimai primary {resource}` on {peer}.

## {peer} is lost while it is the Primary of {resource}

Make sure that {peer} is off. Only then run `shimai primary {resource}` on {node}.
";

const RESOURCE_SECTION: &str = "
## {resource} has only one UpToDate copy, or a resync does not finish

This command names the next step. Do not use `invalidate-remote`, which discards the data of {peer} even if it is newer.

    shimai why {resource}

## A disk of {resource} has failed on {node}

Clients are served from the disk of {peer}. Replace {disks}, then run `shimai create-md {resource}/NUMBER` and
`shimai attach {resource}/NUMBER` on {node}.

## Split brain: {node} and {peer} have both written to {resource}

    shimai split-brain show {resource}

Stop the applications on the node whose writes you will discard, then run `shimai split-brain resolve {resource} --keep NODE`.
Afterwards, `shimai split-brain undo {resource}` on that node exports the discarded data.

## Every month: {resource}

Compare both disks with `shimai verify {resource}`, and test a restore from backup. This command shows any differences:

    shimai status {resource} --statistics
";

const MULTI_COPY_SECTION: &str = "
## A copy of {resource} is not in sync, or writes wait

This command names the copy and the next step:

    shimai why {resource}

## A disk of {resource} has failed on {node}

Another node serves the clients. Replace {disks}, then run `shimai create-md {resource}/NUMBER` and
`shimai attach {resource}/NUMBER` on {node}. For a disk in a pool, run `shimai volume replace-disk {resource} {node}` instead.

## Every month: {resource}

Compare all copies with `shimai verify --wait {resource}` on the Primary, and test a restore from backup.
`shimai repair {resource}` overwrites the blocks that are outvoted. This command shows them:

    shimai status {resource}
";

const CATALOG_SECTION: &str = "
## A volume is degraded, or its writes wait

These commands name the volume, the copy and the next step:

    shimai volume list
    shimai why

## A disk or a pool has failed

The other copies serve the clients. Repair the pool, then run `shimai volume replace-disk VOLUME NODE` for each volume that
has no disk on that node. This command shows the pools:

    shimai pool list

## A node is lost for good

Give a new machine its name and address, and run `shimai cluster token NODE | ssh NODE shimai cluster join`.
Or give each of its volumes a copy on another node with `shimai node evacuate NODE`, then run `shimai cluster leave NODE`.

## Every month

Compare the copies with `shimai verify --wait VOLUME` on the Primary, and test a restore from backup. Check the schedules:

    shimai schedule list
";

/// Renders the node's runbook. The indented commands can be run at any time.
///
/// The volumes of the cluster's catalog share one set of procedures.
#[must_use]
pub fn render(view: &NodeView) -> String {
    let catalog_volumes = &view.catalog_volumes;
    let mut text = "# Runbook of {node}\n\nIn any incident, check the status first:\n\n    shimai top -1\n".to_owned();
    let mut nodes = view.cluster.iter().flat_map(|cluster| &cluster.nodes);
    text.extend(nodes.any(|node| node.name == view.node).then_some(CLUSTER_SECTION));
    text.extend((!catalog_volumes.is_empty()).then_some(CATALOG_SECTION));
    text.extend(view.resources.iter().filter(|it| !catalog_volumes.contains(&it.name)).map(resource_section));
    text.replace("{node}", &view.node)
}

fn resource_section(status: &ResourceStatus) -> String {
    let disks = status
        .volumes
        .iter()
        .map(|it| format!("{} (volume {})", it.backing_dev.as_deref().unwrap_or("the disk"), it.number));
    let sections = match status.peers.len() {
        0 | 1 => [if status.is_granted { "" } else { MANUAL_SECTION }, RESOURCE_SECTION],
        _ => ["", MULTI_COPY_SECTION],
    };
    sections
        .concat()
        .replace("{resource}", &shell::quote(&status.name))
        .replace("{peer}", status.peers.first().map_or("the peer", |peer| &peer.name))
        .replace("{disks}", &disks.collect::<Vec<_>>().join(" or "))
}
