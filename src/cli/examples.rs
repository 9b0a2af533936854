//! The examples in the help and the man pages of `shimai`. A test parses each of them.

use shimai_cluster::state::timeline::Language;

use super::language::translate;

/// Each example's command line and purpose. The line's first argument selects the command whose help shows it.
const EXAMPLES: &[(&str, &str)] = &[
    ("shimai status", "Show the cluster and all volumes"),
    ("shimai status data --watch", "Follow one resource as it changes"),
    ("shimai why data", "Find out why a resource is unhealthy, and how to fix it"),
    ("shimai wait --timeout 600", "Wait up to ten minutes for a healthy cluster, as after restarting a node"),
    ("shimai wait data", "Wait until one volume and its services run without a warning"),
    ("shimai create-md data", "Prepare the disk of a new resource; run this on both nodes"),
    ("shimai up data", "Start one resource; run this on both nodes"),
    ("shimai up all", "Start every resource that is configured for this node"),
    ("shimai primary data", "Serve the resource from this node"),
    ("shimai primary --force data", "On a new pair, use this node's data and start the initial resync"),
    ("shimai secondary data", "Stop serving the resource, so that the peer can be promoted"),
    ("shimai down data", "Stop the resource on this node"),
    ("shimai demo", "Kill one of two nodes under load, and check that no write is lost"),
    ("shimai demo --cluster", "Run a failure drill on a cluster of three nodes with a copy each"),
    (
        "shimai import --output imported /etc/drbd.d/data.res cib.xml",
        "Convert a DRBD and Pacemaker setup into the directory `imported`",
    ),
    ("shimai help resource create", "Show the help for one cluster command"),
    ("shimai adjust --dry-run data", "Preview the effect of an edited configuration file"),
    ("shimai adjust --all-nodes data", "Apply it on both nodes of a cluster"),
    ("shimai resize data", "Grow the volume after enlarging the backing disks on both nodes"),
    ("shimai verify data", "Start comparing the two copies"),
    ("shimai differences data", "See where the copies differ, and what each node has there"),
    ("shimai repair data --from bravo", "Overwrite the differing blocks with those of the node bravo"),
    ("shimai split-brain show data", "See what each node wrote while they were disconnected"),
    ("shimai split-brain resolve data --keep alpha", "Keep the writes of the node alpha"),
    ("shimai connect data", "Reconnect a resource that is StandAlone"),
    ("shimai disconnect data", "Stop replicating until the next connect"),
    ("shimai attach data/0", "Attach the disk of volume 0 after replacing it"),
    ("shimai detach data/0", "Detach the disk of volume 0 before replacing it"),
    ("shimai invalidate data", "Overwrite this node's copy with the peer's"),
    ("shimai invalidate-remote data", "Overwrite the peer's copy with this node's"),
    ("shimai wait-connect data --timeout 30", "Wait up to 30 seconds for the peer"),
    ("shimai wait-sync data", "Wait for the end of a resync"),
    ("shimai pause-sync data", "Pause a resync during a busy period"),
    ("shimai resume-sync data", "Continue the paused resync"),
    ("shimai sample-config", "Print a starting point for a new configuration file"),
    ("shimai shutdown", "Hand over this node's services and stop its daemon"),
    ("shimai volume create data --size 10G --mount /srv/data", "Create a replicated file system that fails over"),
    (
        "shimai volume create disk --size 1T --pool thin --vip 10.0.0.100/24",
        "Create a volume with a virtual IP for NBD clients",
    ),
    ("shimai volume show data", "See where a volume is served, and its copies and snapshots"),
    ("shimai volume set data c-max-rate=500M", "Allow a faster resync"),
    ("shimai volume grow data --size 20G", "Grow a volume and its file system"),
    ("shimai volume import data", "Take over a volume that a lost cluster has left in a pool"),
    ("shimai volume clone data@before-upgrade trial", "Make a writable copy of a snapshot"),
    ("shimai volume replace-disk data bravo", "Replace the failed disk of the node bravo"),
    ("shimai volume create vm1 --from vm1.qcow2", "Import a raw or qcow2 disk image, or a block device"),
    ("shimai volume create data --from /srv/data --mount /srv/data", "Put an existing directory on a volume"),
    ("shimai volume create data --size 10G --copies 3", "Create a volume that stays redundant when a node fails"),
    ("shimai volume add-copy data charlie", "Add a copy on the node charlie"),
    ("shimai volume add-copy data far --async", "Add an asynchronous copy at another site"),
    ("shimai volume replace-copy data bravo delta", "Move the copy of the node bravo to the node delta"),
    ("shimai volume export data --client vm1", "Give the volume to a virtual machine over NBD with TLS"),
    ("shimai volume unexport data --client vm1", "Disconnect that client, and keep it out"),
    ("shimai volume forget-client vm1", "Let the next export to that client create a new key"),
    ("shimai volume remove-copy data charlie", "Remove the copy of the node charlie"),
    ("shimai volume attach data", "Get a block device of the volume on this node"),
    ("shimai volume move data bravo", "Make the node bravo the Primary"),
    ("shimai volume rename data archive", "Give the volume the name archive"),
    ("shimai volume move-pool data fast", "Move the volume to the pool fast"),
    ("shimai volume rebalance --dry-run", "See which copies would move to a new node"),
    ("shimai volume move-site data far", "Serve the volume from the site of the node far"),
    ("shimai snapshot create data before-upgrade", "Take a snapshot"),
    (
        "shimai snapshot rollback data before-upgrade --yes",
        "Return to a snapshot, restarting the services on the volume",
    ),
    ("shimai pool create files --dir /srv/pool", "Keep disks as files in a directory on every node"),
    ("shimai pool create thin --lvm-thin vg0/thin --nodes alpha,bravo", "Use an LVM thin pool that two nodes have"),
    ("shimai schedule create data snapshot --every 1h --keep 24", "Keep the hourly snapshots of one day"),
    ("shimai schedule create data backup --at 02:30 --keep 7 --to /mnt/backups", "Keep the daily backups of one week"),
    ("shimai operation list", "See which changes are running, and how the recent ones have ended"),
    ("shimai run-as-root", "Allow this node to mount volumes; run this on each node in turn"),
    ("shimai cluster init lab", "Create a cluster on the first node"),
    ("shimai cluster token", "Print a token for `shimai cluster join` on the next node"),
    ("shimai resource create data volume promotable", "Let the cluster manage the replicated resource `data`"),
    ("shimai resource move web bravo", "Move a service to the node bravo"),
    ("shimai constraint location web prefers alpha=50", "Prefer the node alpha for a service"),
    ("shimai alert create mail=ops@example.org", "Get a mail when the health of the cluster changes"),
    ("shimai alert test", "Send a test message from every member"),
    ("shimai node standby alpha", "Move all services off a node before maintenance"),
    ("shimai quorum explain", "See which member failures the cluster would survive"),
    ("shimai backup data /mnt/backups", "Take a backup; the first is full, and later ones are incremental"),
    ("shimai backups s3://vault/lab", "List the backups of all volumes in a bucket"),
    ("shimai volume create data --from-backup /mnt/backups", "Create a volume again from its latest backup"),
    ("shimai restore --dry-run data /mnt/backups/data", "Verify the latest backup without restoring it"),
    ("shimai restore data /mnt/backups/data/000002", "Restore the second backup"),
    ("shimai mount data@before-upgrade /mnt/old", "Read the files of a snapshot"),
    ("shimai mount s3://vault/lab/data /mnt/old", "Read the files of the latest backup of a volume"),
    ("shimai mount /mnt/backups/data/000002 /mnt/old", "Read the files of the second backup"),
    ("shimai umount /mnt/old", "End the mount of a snapshot or a backup"),
    ("shimai checkpoint list data", "List the checkpoints of a resource"),
    ("shimai map nbd://10.0.0.100:10809/data /dev/nbd0", "Use a volume through its virtual IP"),
    ("shimai attach-device data", "Create local block devices on the Primary"),
    ("shimai docker-plugin", "Serve `docker volume create -d shimai` on a node without the unit shimai-docker"),
    ("shimai replace-daemon", "Start the upgraded daemon while its block devices pause"),
    ("shimai wait-resume data", "Learn whether a block device has survived a restart of the daemon"),
    ("shimai ready", "Learn whether a rolling upgrade may restart the next daemon"),
    ("shimai guard-devices", "Limit how long block devices wait for a daemon in another container"),
    ("shimai top -1", "Print a health summary once"),
    ("shimai timeline -1 --since 2h", "Show the events of the last two hours"),
    ("shimai lint", "Check all resources and the cluster"),
    ("shimai check primary data", "Test in a script whether this node is Primary"),
    ("shimai simulate --fail alpha", "See what would happen if the node alpha failed"),
    ("shimai drill --client nbd://10.0.0.100/data", "Print the plan of a drill without running it"),
    ("shimai bench data --load randread --depth 32", "Measure random reads, which leave the data unchanged"),
    ("shimai disk-options --c-max-rate=400M data", "Allow a faster resync until the next adjust"),
    ("shimai new-current-uuid --clear-bitmap data", "Skip the initial resync of two blank disks"),
];

/// Returns the examples of a command, each as its translated purpose and its command line. A nested command is
/// named like its man page, such as `volume-create`.
pub(super) fn for_command(language: Language, command: &str) -> impl Iterator<Item = (String, &'static str)> {
    let own = EXAMPLES.iter().filter(move |(line, _)| {
        let words: Vec<&str> = line.split(' ').skip(1).take(2).collect();
        words[0] == command || words.join("-") == command
    });
    own.map(move |(line, purpose)| (translate(language, purpose), *line))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use shimai_cluster::commands;

    use super::*;
    use crate::arguments::{Arguments, Command};

    #[test]
    fn every_example_is_a_valid_command_line() {
        for (line, _) in EXAMPLES {
            let parsed = Arguments::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
            if let Command::Manager(group) = parsed.command {
                assert!(commands::explain(&group.words).is_ok(), "{line} is not a cluster command");
            }
        }
    }
}
