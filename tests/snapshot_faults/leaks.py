"""Checks that the pools have no more files than the cluster lists."""

import collections

from checks import Check, Finding
from cluster import NODES, POOLS
from trial import Trial

# The removal of a disk can wait for the minutely check of the snapshots.
REMOVAL_SECONDS = 75


def check_one_file_each(trial: Trial) -> None:
    if not trial.cluster.until(lambda: not surplus_files(trial), REMOVAL_SECONDS, 0.3):
        raise Finding(Check.LEAK, str(surplus_files(trial)))


def surplus_files(trial: Trial) -> dict[str, list[str]]:
    """The files of each node that has another number of them than it has copies and parts."""
    trial.read_views()
    listed: collections.Counter[str] = collections.Counter()
    for view in trial.views.values():
        listed.update(copy["node"] for copy in view["copies"])
        listed.update(node for snapshot in view["snapshots"] for node in snapshot["nodes"])
    found = {node: [f"{pool}/{file.name}" for pool in POOLS for file in trial.cluster.pool_files(node, pool)] for node in NODES}
    return {f"{node} has {len(files)} for {listed[node]}": files for node, files in found.items() if len(files) != listed[node]}


def check_empty_pools(trial: Trial) -> None:
    def left() -> list[str]:
        directories = [(node, trial.cluster.pool_directory(node, pool)) for node in NODES for pool in POOLS]
        return [f"{node}: {file.name}" for node, directory in directories for file in directory.glob("[!.]*")]

    if not trial.cluster.until(lambda: not left(), 20, 0.3):
        raise Finding(Check.LEAK, str(left()))
