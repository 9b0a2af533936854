"""Causes the faults, and ends them."""

import contextlib
import dataclasses
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

from cluster import NODES, kill_children
from disks import Field, Power
from images import MIB
from testbed.machines import Json
from trial import Trial, say

WEIGHTS = {
    "none": 1,
    "kill": 2,
    "restart": 2,
    "power": 5,
    "power-all": 4,
    "interrupt": 2,
    "isolate": 2,
    "cut": 1,
    "full": 3,
    "rot": 3,
}
# These begin before a command. The others come while it runs.
LASTING = ("full", "rot")


@dataclasses.dataclass(frozen=True)
class RunningCommand:
    kind: str
    process: subprocess.Popen[bytes]

    def has_returned(self) -> bool:
        return self.process.poll() is not None


class Faults:
    def __init__(self, trial: Trial) -> None:
        self.trial = trial
        self.cluster = trial.cluster
        self.dice = trial.dice
        # What ends the present faults.
        self.repairs: list[Callable[[], None]] = []

    def end(self) -> None:
        while self.repairs:
            self.repairs.pop()()
            say("  the fault has ended")
        self.trial.struck.clear()

    def note(self, fault: str, detail: str) -> None:
        say(f"  FAULT {fault} {detail}")
        self.trial.counts["faults"][fault] += 1

    def fill(self, node: str, pool: str) -> None:
        """Leaves little or nothing free in a pool. The disk with the cluster log keeps a part of its reserve."""
        filler = self.cluster.seen_from_outside(node, self.cluster.mount_point(node, pool) / "filler")
        left = self.dice.choice([0, 64 << 10, 1200 << 10, 3 * MIB])
        if pool == "default":
            left += self.dice.choice([64, 256]) * MIB
        with filler.open("w") as file, contextlib.suppress(OSError):
            room = os.statvfs(filler)
            os.posix_fallocate(file.fileno(), 0, max(1, room.f_bavail * room.f_frsize - left))
        self.repairs.append(lambda: remove_durably(filler))
        self.note("full", f"{node} {pool}, {left >> 10} KiB left")

    def rot(self, view: Json) -> None:
        """Inverts one bit in one layer of a volume, if another node has each snapshot that can share the block."""
        layers = []
        for copy in view["copies"]:
            # The files of a renamed volume keep their names.
            labels = (view["name"], Path(copy["path"]).name.rpartition("-")[0])
            files = self.cluster.pool_files(copy["node"], view["pool"])
            layers += [(copy["node"], it) for it in files if it.suffix == ".layer" and it.name.rpartition("-")[0] in labels]
        snapshots = [snapshot for other in self.trial.views.values() for snapshot in other["snapshots"]]
        if not layers or any(len(snapshot["nodes"]) < 2 for snapshot in snapshots):
            return
        node, path = self.dice.choice(layers)
        with contextlib.suppress(FileNotFoundError), path.open("r+b", 0) as file:
            at = self.dice.randrange(file.seek(0, os.SEEK_END))
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ 4]), at)
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            self.note("rot", f"{node} {path.name} at {at} of {file.tell()}")

    def strike(self, fault: str, node: str, pool: str, command: RunningCommand) -> None:
        """Waits for a random moment of the command, and causes the fault."""
        cluster = self.cluster
        detail = node
        if fault.startswith("power") and self.dice.random() < 0.85:
            detail += self.wait_for_flush(fault, node, pool, command)
        else:
            cluster.until(command.has_returned, self.dice.choice([0.1, 0.3, 1, 3]) * self.dice.random(), 0.01)
        self.note(fault, detail)
        self.trial.counts["outcomes"]["faults inside a command"] += not command.has_returned()
        match fault:
            case "restart":
                cluster.kill_daemon(node)
                cluster.start(node)
            case "kill":
                cluster.kill_daemon(node)
                self.trial.struck.add(node)
                self.repairs.append(lambda: cluster.start(node))
            case "power" | "power-all":
                nodes = NODES if fault == "power-all" else [node]
                self.trial.struck.update(nodes)
                cluster.cut_power(*nodes)
                self.trial.model.mounts = [mount for mount in self.trial.model.mounts if mount.node not in nodes]
                self.repairs.append(lambda: cluster.start(*nodes))
            case "isolate" | "cut":
                others = [other for other in NODES if other != node]
                if fault == "isolate":
                    self.trial.struck.add(node)
                else:
                    others = [self.dice.choice(others)]
                cluster.set_blocked(node, others, True)
                self.repairs.append(lambda: cluster.set_blocked(node, others, False))
            case "interrupt":
                kill_children(command.process.pid)

    def wait_for_flush(self, fault: str, node: str, pool: str, command: RunningCommand) -> str:
        """Freezes a disk just before one of its next flushes. Returns which, or nothing if the command has ended before."""
        disk = self.cluster.disks[node][pool]
        flushes = self.dice.choice([6, 14, 40])
        if command.kind in ("snapshot", "snapshot-delete"):
            # About as many as a layer or a merge needs.
            flushes = 8 if pool == "second" else 16
        if fault == "power-all" and command.kind == "backup":
            disk = self.cluster.backup_disk
            pool = "the backups"
            flushes = 12
        number = self.dice.randint(1, flushes)
        disk.shared[Field.FLUSHES_LEFT] = number
        self.cluster.until(lambda: disk.power != Power.ON or command.has_returned(), 20, 0.002)
        # A merge follows its command.
        is_frozen = self.cluster.until(lambda: disk.power != Power.ON, 0.5, 0.002)
        return f" before flush {number} of {pool}" if is_frozen else ""


def remove_durably(path: Path) -> None:
    """The next power cut must not bring the file back."""
    path.unlink()
    directory = os.open(path.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)
