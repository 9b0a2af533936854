"""Reads the backups with qemu-img, and compares them with the model."""

import dataclasses
import subprocess
from pathlib import Path

from checks import Check, Finding
from images import BLOCK, blocks, difference
from model import Backup
from trial import Trial


def check_backups(trial: Trial) -> int:
    """Reads each backup that is new, or one of whose files has changed. Returns the number of new ones."""
    model = trial.model
    found = {}
    new_count = 0
    for file in sorted(trial.cluster.backups.glob("*/[0-9]*/volume-0.qcow2"), key=lambda it: it.stat().st_mtime_ns):
        with file.open("rb") as opened:
            identity = (file.stat().st_ino, hash(opened.read(BLOCK)))
        candidates = (model.backups.get(file.parent), model.expired_backups.get(file.parent))
        known = next((backup for backup in candidates if backup and backup.identity == identity), None)
        found[file.parent] = check_backup(trial, file, identity, known)
        new_count += known is None
    for path, backup in model.backups.items():
        if path not in found or found[path].identity != backup.identity:
            if not model.may_expire(backup, found.values()):
                raise Finding(Check.DATA, f"the backup {path} is gone, although no --keep allows that")
            trial.counts["checked"]["expired backups"] += 1
            model.expired_backups[path] = backup
    model.backups = found
    return new_count


def check_backup(trial: Trial, file: Path, identity: tuple[int, int], known: Backup | None) -> Backup:
    older = [other.stat() for other in sorted(file.parents[1].glob("[0-9]*/*.qcow2")) if other <= file]
    chain = [(status.st_ino, status.st_mtime_ns) for status in older]
    if known and known.chain == chain:
        return known
    raw = trial.cluster.work / "raw"
    done = subprocess.run(["qemu-img", "convert", "-U", file, raw], stdin=subprocess.DEVNULL, capture_output=True, text=True)
    contents = () if done.returncode else blocks(raw.read_bytes())
    trial.counts["checked"]["backups"] += 1
    if known:
        if contents != known.contents:
            raise Finding(Check.DATA, f"the backup {file.parent} {difference(contents, known.contents)} {done.stderr}")
        return dataclasses.replace(known, chain=chain)
    awaited = trial.model.awaited_backups
    for owner, instant in reversed(awaited):
        if instant.admits(contents):
            return Backup(owner, contents, identity, chain)
    wanted = awaited[-1][1].window()[0] if awaited else ()
    raise Finding(Check.DATA, f"the backup {file.parent} shows no instant: it {difference(contents, wanted)} {done.stderr}")
