"""Draws random commands, each with what its outcome means for the model."""

import dataclasses
import enum
from collections.abc import Callable
from pathlib import Path

from backups import check_backups
from checks import Check, Finding
from cluster import NODES, POOLS
from data import check_part
from images import BLOCK, Image, blocks, padded
from model import Instant, Mount, Volume
from trial import Trial

WEIGHTS = {
    "snapshot": 14,
    "snapshot-delete": 10,
    "rollback": 3,
    "clone": 2,
    "grow": 2,
    "backup": 4,
    "restore": 2,
    "from-backup": 1,
    "mount": 3,
    "rename": 2,
    "move-pool": 2,
    "rebalance": 1,
    "add-copy": 1,
    "replace-copy": 2,
    "remove-copy": 1,
    "move": 1,
    "delete": 1,
    "create": 1,
}
NEED_AN_IDLE_VOLUME = {"rollback", "grow", "restore", "rename", "delete"}
NAMES = ["v1", "v2", "v3", "v4"]
VOLUMES_MAX = 3


class Outcome(enum.Enum):
    # The command has taken effect.
    OK = "ok"
    # It has had none.
    REFUSED = "refused"
    UNKNOWN = "unknown"


Record = Callable[[Outcome], None]


@dataclasses.dataclass(frozen=True)
class Command:
    line: str
    record: Record = lambda _: None
    # None if any node may run it.
    node: str | None = None


def draw(trial: Trial, kind: str, volume: Volume | None, serial: int) -> Command:
    """Raises LookupError if this kind of command has no object now. `serial` makes names unique."""
    dice = trial.dice
    if kind == "create":
        count = dice.choice([1024] * 5 + [1300, 1300, 4352])
        contents = padded(trial.template.image + blocks(dice.randbytes(100 * BLOCK)), count)
        image = trial.cluster.work / f"image-{serial}"
        command = creation(trial, f"volume create NAME --from {image} --pool {dice.choice(list(POOLS))}", contents)
        image.write_bytes(b"".join(contents))
        return command
    if kind == "from-backup":
        path, backup = dice.choice(list(trial.model.backups.items()))
        return creation(trial, f"volume create NAME --from-backup {path}", backup.contents, backup.owner)
    if kind == "rebalance":
        return Command("volume rebalance")
    if not volume or volume.is_resting:
        raise LookupError(kind)
    return VolumeCommands(trial, volume, serial).draw(kind)


def unused_name(trial: Trial) -> str:
    used = set(trial.views).union(*(volume.names for volume in trial.model.volumes))
    return trial.dice.choice([name for name in NAMES if name not in used])


def creation(trial: Trial, line: str, contents: Image, source: Volume | None = None) -> Command:
    """`line` has NAME in place of the new volume's name."""
    if len(trial.model.volumes) >= VOLUMES_MAX:
        raise LookupError(line)
    name = unused_name(trial)
    dice = trial.dice
    nodes = dice.sample(NODES[: dice.choice([3, 4])], dice.choice([2, 2, 3]))

    def record(outcome: Outcome) -> None:
        # A command that fills its new volume can be refused after it has created that.
        if outcome != Outcome.REFUSED or "--from" in line:
            trial.model.add(Volume([name], [contents], must_exist=outcome == Outcome.OK, is_resting=True, source=source))

    return Command(f"{line.replace('NAME', name)} --nodes {','.join(nodes)}", record)


class VolumeCommands:
    """The commands for one volume. `random.choice` raises the LookupError where a list is empty."""

    def __init__(self, trial: Trial, volume: Volume, serial: int) -> None:
        self.trial = trial
        self.dice = trial.dice
        self.model = trial.model
        self.volume = volume
        self.serial = serial
        self.name = volume.name
        self.view = trial.views[volume.name]
        self.present = volume.history[-1]
        self.snapshots = [name for name, instant in volume.snapshots.items() if instant.must_exist]
        sources = [mount.source.partition("@") for mount in self.model.mounts]
        self.mounted = [snapshot for owner, _, snapshot in sources if owner == self.name]

    def draw(self, kind: str) -> Command:
        dice = self.dice
        snapshot_count = len(self.volume.snapshots)
        copies = [copy["node"] for copy in self.view["copies"]]
        spare = [node for node in NODES if node not in copies]
        match kind:
            case "snapshot" if snapshot_count < 7:
                return self.snapshot()
            case "snapshot-delete" if len(self.snapshots) > 2 or dice.random() < 0.1:
                return self.snapshot_deletion()
            case "rollback" if snapshot_count < 8:
                snapshot = dice.choice(self.snapshots)
                dry_run = " --dry-run" if self.trial.settings.flaw == "rollback" else ""
                return self.replacement(f"snapshot rollback {self.name} {snapshot} --yes{dry_run}", self.contents_of(snapshot))
            case "clone":
                snapshot = dice.choice(self.snapshots)
                return creation(self.trial, f"volume clone {self.name}@{snapshot} NAME", self.contents_of(snapshot))
            case "grow" if len(self.present) < 5000:
                count = len(self.present) + dice.choice([1, 17, 256])
                line = f"volume grow {self.name} --size {count * BLOCK >> 10}K"
                return self.replacement(line, padded(self.present, count), is_saved=False)
            case "backup":
                return self.backup()
            case "restore" if snapshot_count < 8:
                own = [(path, backup) for path, backup in self.model.backups.items() if backup.owner is self.volume]
                path, backup = dice.choice([(path, backup) for path, backup in own if len(backup.contents) <= len(self.present)])
                return self.replacement(f"restore --yes {self.name} {path}", padded(backup.contents, len(self.present)))
            case "mount" if len(self.model.mounts) < 2:
                return self.mount()
            case "rename" if not self.mounted:
                return self.rename()
            case "delete" if not self.mounted and len(self.model.volumes) == VOLUMES_MAX:
                return self.deletion()
            case "move-pool":
                pool = dice.choice([pool for pool in POOLS if pool != self.view["pool"]])
                return Command(f"volume move-pool {self.name} {pool} --force")
            case "add-copy" if len(copies) < 3:
                return Command(f"volume add-copy {self.name} {dice.choice(spare)}")
            case "replace-copy":
                return Command(f"volume replace-copy {self.name} {dice.choice(copies)} {dice.choice(spare)} --force")
            case "remove-copy" if len(copies) > 2:
                return Command(f"volume remove-copy {self.name} {dice.choice(copies)} --force")
            case "move":
                target = dice.choice([node for node in copies if node != self.view["primary"]])
                return Command(f"volume move {self.name} {target} --force")
        raise LookupError(kind)

    def contents_of(self, snapshot: str) -> Image:
        """The exact contents of a snapshot. It is read if the model admits several."""
        instant = self.volume.snapshots[snapshot]
        if len(instant.window()) > 1:
            nodes = {view["name"]: view["nodes"] for view in self.view["snapshots"]}[snapshot]
            node = self.dice.choice([node for node in nodes if node in self.trial.reachable_nodes()])
            try:
                check_part(self.trial, self.volume, snapshot, node)
            except OSError as error:
                raise LookupError(snapshot) from error
        return instant.window()[0]

    def instant_since(self, start: int, outcome: Outcome) -> Instant:
        """The states that a command has run during, which began when `start` was durable."""
        if outcome == Outcome.OK:
            return Instant(self.volume.history, start, len(self.volume.history) - 1)
        return Instant(self.volume.history, start, must_exist=False)

    def replacement(self, line: str, contents: Image, is_saved: bool = True) -> Command:
        """A command that gives the volume other contents. With `is_saved`, it keeps the old ones as a snapshot."""
        volume = self.volume

        def record(outcome: Outcome) -> None:
            if is_saved:
                # The advice after a failure can repeat a command that has taken effect.
                volume.replaced += [self.present] if outcome == Outcome.OK else [self.present, contents]
            if outcome == Outcome.OK:
                volume.replace_contents(contents)
            elif outcome == Outcome.UNKNOWN:
                volume.alternative = contents
                volume.is_resting = True

        return Command(line, record)

    def snapshot(self) -> Command:
        name = f"s{self.serial}"
        start = self.volume.durable

        def record(outcome: Outcome) -> None:
            if outcome != Outcome.REFUSED:
                self.volume.snapshots[name] = self.instant_since(start, outcome)

        return Command(f"snapshot create {self.name} {name}", record)

    def snapshot_deletion(self) -> Command:
        # The oldest is an image, whose deletion has the most steps.
        name = self.dice.choice([name for name in self.snapshots + self.snapshots[:1] * 2 if name not in self.mounted])

        def record(outcome: Outcome) -> None:
            if outcome == Outcome.OK:
                del self.volume.snapshots[name]
            elif outcome == Outcome.UNKNOWN:
                self.volume.snapshots[name].must_exist = False

        return Command(f"snapshot delete {self.name} {name}", record)

    def backup(self) -> Command:
        source = self.name
        fixed = None
        if self.dice.random() < 0.25:
            snapshot = self.dice.choice(self.snapshots)
            source = f"{self.name}@{snapshot}"
            fixed = self.contents_of(snapshot)
            self.model.snapshot_backups.append(fixed)
        line = f"backup {source} {self.trial.cluster.backups}"
        if keep := self.dice.choice([0, 2, 3]):
            line += f" --keep {keep}"
            self.volume.keep = min(self.volume.keep, keep)
        start = self.volume.durable

        def record(outcome: Outcome) -> None:
            instant = Instant([fixed], must_exist=outcome == Outcome.OK) if fixed else self.instant_since(start, outcome)
            self.model.awaited_backups.append((self.volume, instant))
            if outcome == Outcome.OK and check_backups(self.trial) == 0:
                raise Finding(Check.DATA, "a successful backup is missing")

        return Command(line, record)

    def mount(self) -> Command:
        snapshots = [f"{self.name}@{snapshot}" for snapshot in self.snapshots]
        source = self.dice.choice(snapshots + [str(path) for path in list(self.model.backups)[-2:]])
        if source in snapshots:
            contents = self.contents_of(source.partition("@")[2])
        else:
            contents = self.model.backups[Path(source)].contents
        node = self.dice.choice(self.trial.reachable_nodes())
        directory = f"/srv/old-{self.serial}"
        powered = self.trial.cluster.powered
        machine = powered[node]

        def record(outcome: Outcome) -> None:
            # A power cut has ended the mount.
            if powered.get(node) is machine:
                self.model.mounts.append(Mount(node, directory, source, contents if outcome == Outcome.OK else None))

        return Command(f"mount {source} {directory}", record, node)

    def rename(self) -> Command:
        new = unused_name(self.trial)

        def record(outcome: Outcome) -> None:
            self.volume.names = {Outcome.OK: [new], Outcome.REFUSED: [self.name], Outcome.UNKNOWN: [self.name, new]}[outcome]
            self.volume.is_resting = outcome == Outcome.UNKNOWN

        return Command(f"volume rename {self.name} {new}", record)

    def deletion(self) -> Command:
        def record(outcome: Outcome) -> None:
            self.volume.must_exist = outcome == Outcome.REFUSED
            self.volume.is_resting = True
            if outcome == Outcome.OK:
                self.model.volumes.remove(self.volume)

        return Command(f"volume delete {self.name} --yes", record)
