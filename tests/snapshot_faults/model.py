"""What the volumes, snapshots, backups and mounts must contain. It does no I/O."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Iterable
from pathlib import Path

from images import Image


@dataclasses.dataclass(eq=False)
class Instant:
    """What a snapshot or a backup may have: a state from `history[start]` to `history[end]`, with one batch of writes in part."""

    history: list[Image]
    start: int = 0
    # None after a command with an unknown outcome, which may still take effect.
    end: int | None = None
    must_exist: bool = True

    def window(self) -> list[Image]:
        return self.history[self.start : None if self.end is None else self.end + 1]

    def admits(self, found: Image) -> bool:
        """The first contents that it admits are the only ones from then on."""
        window = self.window()
        for old, new in zip(window, window[1:] + window[-1:]):
            is_mixture = len(found) == len(old) == len(new) and all(block in pair for block, *pair in zip(found, old, new))
            if found == old or is_mixture:
                # The old state shares its blocks with the other states.
                self.history = [old if found == old else found]
                self.start = 0
                self.end = 0
                return True
        return False


@dataclasses.dataclass(eq=False)
class Volume:
    # It has two after a rename with an unknown outcome.
    names: list[str]
    history: list[Image]
    # The index of the last state whose writes are all flushed.
    durable: int = 0
    must_exist: bool = True
    # The contents if a command with an unknown outcome has taken effect.
    alternative: Image | None = None
    # What a new snapshot `before-...` may have.
    replaced: list[Image] = dataclasses.field(default_factory=list)
    snapshots: dict[str, Instant] = dataclasses.field(default_factory=dict)
    # The owner of the backup that it was created from.
    source: Volume | None = None
    # The lowest `--keep` of its backups.
    keep: int = sys.maxsize
    # Whether it gets no further command in this round.
    is_resting: bool = False

    @property
    def name(self) -> str:
        return self.names[0]

    def replace_contents(self, image: Image) -> None:
        self.history.append(image)
        self.durable = len(self.history) - 1

    def on_checked(self, found: Image) -> None:
        """Begins the next round with the contents that a check has admitted."""
        self.history = [self.history[-1] if found == self.history[-1] else found]
        self.durable = 0
        self.must_exist = True
        self.is_resting = False
        self.alternative = None
        self.replaced = []


@dataclasses.dataclass(frozen=True)
class Backup:
    owner: Volume
    contents: Image
    # The inode and a hash of the header, which distinguish it from an earlier backup with its path.
    identity: tuple[int, int]
    # The inode and the time of each file that it may read, its own last.
    chain: list[tuple[int, int]]

    @property
    def written_at(self) -> int:
        return self.chain[-1][1]


@dataclasses.dataclass(frozen=True)
class Mount:
    node: str
    directory: str
    # A snapshot or a backup.
    source: str
    # None if the command has failed.
    contents: Image | None


@dataclasses.dataclass
class Model:
    volumes: list[Volume] = dataclasses.field(default_factory=list)
    # The deleted volumes too.
    all_volumes: list[Volume] = dataclasses.field(default_factory=list)
    backups: dict[Path, Backup] = dataclasses.field(default_factory=dict)
    # A power cut may bring them back.
    expired_backups: dict[Path, Backup] = dataclasses.field(default_factory=dict)
    awaited_backups: list[tuple[Volume, Instant]] = dataclasses.field(default_factory=list)
    # The contents of the backups of snapshots, whose age is the snapshot's and not their file's.
    snapshot_backups: list[Image] = dataclasses.field(default_factory=list)
    mounts: list[Mount] = dataclasses.field(default_factory=list)

    def add(self, volume: Volume) -> None:
        self.volumes.append(volume)
        self.all_volumes.append(volume)

    def may_expire(self, backup: Backup, remaining: Iterable[Backup]) -> bool:
        """Whether a `--keep` allows that a backup is gone."""
        written_at = 0 if backup.contents in self.snapshot_backups else backup.written_at
        newer = [other for other in remaining if other.written_at > written_at]
        for volume in self.all_volumes:
            # A volume inherits the backups of the deleted volume that it was created from.
            owners = [volume]
            while (source := owners[-1].source) and source not in self.volumes:
                owners.append(source)
            if backup.owner in owners and sum(other.owner in owners for other in newer) >= volume.keep:
                return True
        return False
