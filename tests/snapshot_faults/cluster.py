"""Four members whose disks lose their caches at a power cut.

Each member has one disk for its state and the pool `default`, and one for the pool `second`. The backups are on a further disk,
which loses its power when all members do.
"""

import collections
import contextlib
import os
import random
import shlex
import signal
import subprocess
import time
from pathlib import Path

from disks import Disk, Power
from testbed.errors import NotSetUp
from testbed.machines import Json, Machines, Output, children, has_ended, must, run_ip

NODES = ["alpha", "bravo", "charlie", "delta"]
# The size of each pool's disk, in MiB.
POOLS = {"default": 768, "second": 256}
SECOND_POOL = Path("/srv/second/pool")
FINISHED = (".img", ".layer")
UNFINISHED = (".merged", ".folding", ".partial")


def kill_children(pid: int) -> None:
    for child in children(pid):
        with contextlib.suppress(ProcessLookupError):
            os.kill(child, signal.SIGKILL)


class Cluster(Machines):
    def __init__(self, work: Path, dice: random.Random) -> None:
        super().__init__(work, NODES)
        self.backup_disk = Disk(work / "backup-disk", 1024, dice.random())
        self.backup_mount = work / "mounted"
        self.backups = self.backup_mount / "backups"
        self.disks = {
            node: {pool: Disk(work / f"{node}-{pool}", mib, dice.random()) for pool, mib in POOLS.items()} for node in NODES
        }
        # The files that power cuts have left, by their extension.
        self.unfinished: collections.Counter[str] = collections.Counter()

    def build(self) -> None:
        must(*self.backup_disk.mount_command(self.backup_mount))
        self.backups.mkdir()
        self.flush_backups()
        self.start(*NODES)
        first = NODES[0]
        self.need(first, f"cluster init lab --address {self.addresses[first]}")
        for node in NODES[1:]:
            token = self.need(first, "cluster token")
            must(*self.inside(node), "shimai", "cluster", "join", "--address", self.addresses[node], text=token)
        self.need(first, f"pool create second --dir {SECOND_POOL}")

    def close(self) -> None:
        # A process that waits for a frozen disk cannot end.
        with contextlib.suppress(NotSetUp):
            self.cut_power(*self.powered)

    # Commands and queries

    def shimai(self, node: str, line: str, seconds: float = 60) -> Output:
        return self.run(node, ["shimai", *shlex.split(line)], seconds)

    def need(self, node: str, line: str) -> str:
        return must(*self.inside(node), "shimai", *shlex.split(line))

    def query(self, node: str, path: str) -> Json:
        return self.get(node, f"/v1/{path}")

    def running(self) -> list[str]:
        # No daemon is replaced here, and the process of a mounted snapshot must not count as one.
        daemons = {node: machine.daemon for node, machine in self.powered.items()}
        return [node for node, daemon in daemons.items() if daemon and daemon.poll() is None]

    # Files

    def seen_from_outside(self, node: str, path: Path) -> Path:
        """The path of a machine's file for this process. Nothing is there while the machine is off."""
        pid = self.powered[node].init_pid if node in self.powered else 0
        return Path(f"/proc/{pid}/root") / path.relative_to("/")

    def mount_point(self, node: str, pool: str) -> Path:
        return self.work / node / "state" if pool == "default" else SECOND_POOL.parent

    def pool_directory(self, node: str, pool: str) -> Path:
        inside = self.mount_point(node, pool) / "pools/default" if pool == "default" else SECOND_POOL
        return self.seen_from_outside(node, inside)

    def pool_files(self, node: str, pool: str) -> list[Path]:
        return sorted(file for file in self.pool_directory(node, pool).glob("*") if file.suffix in FINISHED + UNFINISHED)

    def all_disks(self) -> list[Disk]:
        return [self.backup_disk, *(disk for disks in self.disks.values() for disk in disks.values())]

    def flush_backups(self) -> None:
        must("sync", "-f", self.backup_mount)

    # Power and network

    def start(self, *nodes: str) -> None:
        if self.backup_disk.power == Power.OFF:
            must("umount", "--lazy", self.backup_mount)
            must(*self.backup_disk.mount_command(self.backup_mount))
        super().start(*nodes)

    def power_on(self, node: str) -> None:
        super().power_on(node)
        for pool, disk in self.disks[node].items():
            must(*self.inside(node), *disk.mount_command(self.mount_point(node, pool)))
            self.unfinished.update(file.suffix for file in self.pool_files(node, pool) if file.suffix in UNFINISHED)

    def kill_daemon(self, node: str) -> None:
        daemon = self.powered[node].daemon
        if daemon and daemon.poll() is None:
            # The process that was started is nsenter.
            kill_children(daemon.pid)
            has_ended(daemon, 30)

    def cut_power(self, *nodes: str) -> None:
        """Stops these machines and their disks at one instant."""
        disks = [disk for node in nodes for disk in self.disks[node].values()]
        if len(nodes) == len(NODES):
            disks.append(self.backup_disk)
        for disk in disks:
            disk.set_power(Power.FROZEN)
        run_ip(*(f"link set v{node} nomaster" for node in nodes))
        # Loop devices outlive namespaces. These are those of mounted snapshots and backups.
        loops = [self.work / "loops" / name for name, owner in self.note_loop_devices().items() if owner in nodes]
        machines = [self.powered.pop(node) for node in nodes]
        for machine in machines:
            if machine.daemon:
                kill_children(machine.daemon.pid)
            os.kill(machine.init_pid, signal.SIGKILL)
        # No program may see the errors of the dead disks.
        time.sleep(0.2)
        for disk in disks:
            disk.set_power(Power.OFF)
        for loop in loops:
            has_ended(subprocess.Popen(["losetup", "-d", loop], stderr=subprocess.DEVNULL), 3)
        for node, machine in zip(nodes, machines):
            if has_ended(machine.unshare, 20) and machine.daemon:
                has_ended(machine.daemon, 5)
            run_ip(f"link delete v{node}", f"netns delete {node}")

    def set_blocked(self, node: str, others: list[str], is_blocked: bool) -> None:
        """Drops what `node` and the others send to each other, by a wrong hardware address, or ends that."""
        for other in others:
            for sender, receiver in (node, other), (other, node):
                entry = f"{self.addresses[receiver]} dev e0"
                line = f"neigh replace {entry} lladdr 02:00:00:00:ff:ff" if is_blocked else f"neigh delete {entry}"
                run_ip(line, namespace=sender)
