"""Counts the files, devices, mounts and processes of each member, so that those which an operation leaves behind are found."""

import collections
import contextlib
import os
import re
from pathlib import Path

from checks import Check, Finding
from cluster import MEMBERS, THIRD, Cluster

Inventory = collections.Counter[str]

LEAK_SECONDS = 12
DATA_MINOR = 10000
TAKEN_MINOR = 0

# The files below the state directory that are not counted.
UNCOUNTED = re.compile(
    "|".join(
        [
            # The log is compacted by its size.
            r"cluster/.*",
            # A deleted resource keeps its grant record.
            r"generations/.*",
            # An adopted disk outlasts its volume, and so does its definition.
            r"volumes/r\d+\.res\.kept",
            # These volumes are not deleted, and get some of their records only in a failover or a restart.
            rf"drbd-minor-({DATA_MINOR}|{TAKEN_MINOR})\..*",
            # The daemon has one of each, whatever the number of volumes.
            r"backup-mount-points|snapshot-scrubs\.json",
            # A failed replacement of a file leaves its small temporary copy.
            r".*\.new|(.*/)?\.shimai-[0-9a-f]{16}",
        ]
    )
)


def take_inventory(cluster: Cluster, node: str, loop_owners: dict[str, str]) -> Inventory:
    state = cluster.work / node / "state"
    root = Path(f"/proc/{cluster.powered[node].init_pid}/root")
    files = [str(Path(directory, name).relative_to(state)) for directory, _, names in os.walk(state) for name in names]
    found = [f"file {name}" for name in files if not UNCOUNTED.fullmatch(name)]
    found += [f"link {link.name}" for link in root.glob("dev/shimai/*")]
    found += ["loop device" for owner in loop_owners.values() if owner == node]
    for line in cluster.read_proc(node, "mounts").splitlines():
        place = line.split()[1]
        if place.startswith(("/srv/", f"{cluster.work}/{node}/")):
            found.append(f"mount {place.removeprefix(f'{cluster.work}/{node}/')}")
    for name in filter(str.isdigit, os.listdir(root / "proc")):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            found.append(f"process {(root / 'proc' / name / 'comm').read_text().strip()}")
    return collections.Counter(re.sub(r"\b[0-9a-f]{6,}\b|\d+", "#", it) for it in found)


def take_inventories(cluster: Cluster) -> dict[str, Inventory]:
    loop_owners = cluster.note_loop_devices()
    return {node: take_inventory(cluster, node, loop_owners) for node in MEMBERS}


def disk_records(cluster: Cluster) -> set[str]:
    """The files with which the nodes recognize their disks of the volume `data`."""
    files = cluster.work.glob(f"node?/state/drbd-minor-{DATA_MINOR}.*")
    return {str(it.relative_to(cluster.work)) for it in files if it.suffix in (".label", ".lkbd", ".node-id")}


class Leaks:
    """Allows what a new cluster has. Either node with a copy may have what the Primary had."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        first = take_inventories(cluster)
        with_copy = first["node1"] | first["node2"]
        self.allowed = {node: first[node] if node == THIRD else with_copy for node in MEMBERS}

    def find(self) -> list[str]:
        inventories = take_inventories(self.cluster)
        return [f"{node}: {what}" for node in MEMBERS for what in inventories[node] - self.allowed[node]]

    def check(self) -> None:
        # A monitor's process is there only at times, so only what each look has found is a leak.
        left = set(self.find())

        def is_clean() -> bool:
            left.intersection_update(self.find())
            return not left

        if left and not self.cluster.until(is_clean, LEAK_SECONDS, 0.2):
            raise Finding(Check.LEAK, ", ".join(sorted(left)))
