"""Compares the volumes, their disks, their snapshots and the mounts with the model. A failed read is an OSError."""

import subprocess
from pathlib import Path

from checks import Check, Finding
from images import Image, blocks, difference, read_directly
from model import Instant, Volume
from nbd_client import NbdClient
from testbed.machines import Json
from trial import Trial, say


def check_volumes(trial: Trial) -> None:
    for volume in list(trial.model.volumes):
        volume.names = [name for name in volume.names if name in trial.views] or volume.names
        if volume.name in trial.views:
            check_volume(trial, volume, trial.views[volume.name])
        elif volume.must_exist:
            raise Finding(Check.DATA, f"the volume {volume.name} is missing")
        else:
            trial.model.volumes.remove(volume)
    if unknown := set(trial.views) - {volume.name for volume in trial.model.volumes}:
        raise Finding(Check.DATA, f"the volumes {unknown} should not exist")


def check_volume(trial: Trial, volume: Volume, view: Json) -> None:
    with NbdClient(trial.cluster, view["primary"], volume.name) as client:
        found = client.read_all()
    if found not in (volume.history[-1], volume.alternative):
        raise Finding(Check.DATA, f"{volume.name} on {view['primary']} {difference(found, volume.history[-1])}")
    for copy in view["copies"]:
        check_copy(trial, view, copy, found)
    check_snapshots(trial, volume, {snapshot["name"]: snapshot["nodes"] for snapshot in view["snapshots"]})
    volume.on_checked(found)


def check_copy(trial: Trial, view: Json, copy: Json, wanted: Image) -> None:
    path = trial.cluster.seen_from_outside(copy["node"], Path(copy["path"]))
    disk = f"the disk of {view['name']} on {copy['node']}"
    stored = read_directly(path, view["size"])
    trial.counts["checked"]["copies"] += 1
    if stored == wanted:
        return
    if not trial.has_caused_rot:
        raise Finding(Check.DATA, f"{disk} {difference(stored, wanted)}")
    # A clone or a rollback may carry a damaged block, which a verify must heal.
    say(f"  {disk} {difference(stored, wanted)}")
    trial.cluster.shimai(view["primary"], f"verify --wait {view['name']}")
    if read_directly(path, view["size"]) != wanted:
        raise Finding(Check.DATA, f"a verify does not heal {disk}")


def check_snapshots(trial: Trial, volume: Volume, listed: dict[str, list[str]]) -> None:
    """`listed` has the nodes of each snapshot."""
    for name, instant in list(volume.snapshots.items()):
        if not listed.get(name) and (instant.must_exist or name in listed):
            raise Finding(Check.DATA, f"the snapshot {volume.name}@{name} is missing")
        instant.must_exist = True
        if name not in listed:
            del volume.snapshots[name]
    for name, nodes in listed.items():
        if len(nodes) < 2 and not name.startswith("before-resync-"):
            raise Finding(Check.ALONE, f"{volume.name}@{name} is only on {nodes}")
        for node in nodes:
            check_part(trial, volume, name, node)


def check_part(trial: Trial, volume: Volume, name: str, node: str) -> None:
    export = f"{volume.name}@{name}"
    with NbdClient(trial.cluster, node, export) as client:
        found = client.read_all()
    trial.counts["checked"]["snapshot parts"] += 1
    if name not in volume.snapshots:
        if not name.startswith("before-") or found not in volume.replaced:
            wanted = volume.replaced[0] if volume.replaced else ()
            raise Finding(Check.DATA, f"{export} should not exist, or {difference(found, wanted)}")
        volume.snapshots[name] = Instant([found], 0, 0)
    if not volume.snapshots[name].admits(found):
        raise Finding(Check.DATA, f"{export} on {node} {difference(found, volume.snapshots[name].window()[0])}")


def check_and_remove_mounts(trial: Trial) -> None:
    while trial.model.mounts:
        mount = trial.model.mounts.pop()
        subject = f"{mount.source} on {mount.node}"
        if mount.contents:
            words = ["timeout", "70", "dd", f"if={mount.directory}/file", "bs=1M", "iflag=direct"]
            done = subprocess.run([*trial.cluster.inside(mount.node), *words], stdin=subprocess.DEVNULL, capture_output=True)
            found = blocks(done.stdout)
            wanted = tuple(mount.contents[block] for block in trial.template.file_blocks)
            if done.returncode or found != wanted:
                raise Finding(Check.DATA, f"the mount of {subject} {difference(found, wanted)} {done.stderr.decode()}")
            trial.counts["checked"]["mounts"] += 1
        output = trial.cluster.shimai(mount.node, f"umount {mount.directory}")
        if output.code != 0 and (mount.contents or "has no mount" not in output.text):
            raise Finding(Check.STUCK, f"cannot unmount {subject}: {output.text}")
