"""The operations during which a call fails. Each has a command, an effect, and the commands that reverse it."""

import json
import os
import re
import shutil
import time
from pathlib import Path

from checks import Check, Finding
from cluster import COMMAND_SECONDS, JOINER, MEMBERS, THIRD, Volume
from data import Contents
from installation import Installation
from points import Role
from s3 import BUCKET
from testbed.errors import NotSetUp
from testbed.machines import Output

MIB = 1 << 20
DONE = Output(0, "")
# Longer than the interval of the monitors.
IDLE_SECONDS = 12
# Longer than a fault, and the pause before a failed step is repeated.
MERGE_SECONDS = 30
# Longer than a fault, and the first three attempts to replace a removed disk file.
REPLACEMENT_SECONDS = 45


class Operation:
    """An instance makes one attempt on a healthy cluster."""

    line = ""
    roles: tuple[Role, ...] = (Role.PRIMARY, Role.PEER, Role.THIRD)
    restarts_mount = False
    # Whether the command does part of the work itself, so that its own calls fail too.
    command_has_shim = False
    # Whether an interrupted command may leave work that only its repetition completes.
    resumes_when_repeated = False
    # Whether the fault of this attempt kills a process.
    is_killed = False

    def __init__(self, site: Installation) -> None:
        self.site = site
        self.cluster = site.cluster
        self.data = site.data
        self.before = self.volume("data")
        self.primary = self.before.primary
        self.peer = next(node for node in self.before.disks if node != self.primary)
        self.nodes = {Role.PRIMARY: self.primary, Role.PEER: self.peer, Role.THIRD: THIRD, Role.JOINER: JOINER}
        # Without this, `why` would advise starting the resource of an earlier take-over.
        (self.cluster.work / "empty.conf").write_text("")

    def volume(self, name: str) -> Volume:
        if name not in self.cluster.volumes:
            raise Finding(Check.DATA, f"the volume {name} is gone")
        return self.cluster.volumes[name]

    def expand(self, line: str) -> str:
        return line.format(pair=f"{self.primary},{self.peer}", peer=self.peer, backups=self.site.backups)

    def create_new(self, options: str) -> Contents:
        self.cluster.need(self.primary, self.expand(f"volume create new --nodes {{pair}} {options}"))
        self.site.health.require()
        return self.data.write("new")

    def prepare(self) -> None:
        """Runs before the fault is armed."""

    def act(self) -> Output:
        return self.cluster.shimai(self.primary, self.expand(self.line), has_shim=self.command_has_shim)

    def has_effect(self) -> bool:
        return True

    def may_lose_effect(self) -> bool:
        """Whether the fault may rightly undo the effect of a successful command."""
        return False

    def expect(self) -> None:
        """Updates the expected contents after the effect, and checks what only this operation has written."""

    def reverse(self) -> list[str]:
        """The commands that lead back to the usual cluster, or that prove that the node with the fault can serve."""
        return []


# Nodes


class Idle(Operation):
    """The monitors, the timers, the client's writes and the queries. Their calls are left out of the other operations."""

    def act(self) -> Output:
        def has_fault() -> bool:
            for node in MEMBERS:
                for name in "volumes", "health", "operations":
                    self.cluster.get(node, f"/v1/{name}")
            return bool(self.cluster.shim.fault_end())

        self.cluster.until(has_fault, IDLE_SECONDS, 0.5)
        return DONE


class Failover(Operation):
    roles = (Role.PEER, Role.THIRD)
    restarts_mount = True

    def act(self) -> Output:
        self.cluster.power_off(self.primary)
        self.site.health.require_recovery(self.site.health.outages, self.site.recovery_seconds)
        self.cluster.start(self.primary)
        return DONE


class Start(Operation):
    roles = (Role.PEER,)
    restarts_mount = True

    def prepare(self) -> None:
        self.cluster.power_off(self.peer)
        self.data.write("data")

    def act(self) -> Output:
        self.cluster.start(self.peer)
        return DONE

    def reverse(self) -> list[str]:
        return ["volume move data {peer}"]


class Join(Operation):
    roles = (Role.JOINER, Role.PRIMARY)
    resumes_when_repeated = True

    def prepare(self) -> None:
        shutil.rmtree(self.cluster.work / JOINER / "state", ignore_errors=True)
        self.cluster.start(JOINER)

    def act(self) -> Output:
        return self.cluster.join(JOINER, self.primary)

    def has_effect(self) -> bool:
        return JOINER in json.dumps(self.cluster.query("nodes"))

    def reverse(self) -> list[str]:
        self.cluster.power_off(JOINER)
        return [f"cluster leave {JOINER} --force"]


class Alert(Operation):
    """Creates a mail alert, and tests it from every member."""

    line = "alert create mail=root id=new options sendmail=/bin/true --if-not-exists --json"

    def act(self) -> Output:
        output = super().act()
        # A failed test is a finding until a test succeeds.
        if not output.code:
            self.cluster.until(lambda: self.cluster.shimai(self.primary, "alert test").code == 0, COMMAND_SECONDS, 0.5)
        return output

    def has_effect(self) -> bool:
        return "id=new" in self.cluster.shimai(self.cluster.witness(), "alert list").text

    def reverse(self) -> list[str]:
        return ["alert remove new"]


# Volumes


class OnNewVolume(Operation):
    """An operation that leaves the volume `new`."""

    def reverse(self) -> list[str]:
        return ["volume delete new --yes"]


class Create(OnNewVolume):
    line = "volume create new --size 16M --nodes {pair} --mount /srv/new --fs ext4 --json"

    def has_effect(self) -> bool:
        return "new" in self.cluster.volumes

    def expect(self) -> None:
        self.data.write("new")


class Move(Operation):
    line = "volume move data {peer} --json"
    restarts_mount = True

    def has_effect(self) -> bool:
        return self.volume("data").primary == self.peer

    def may_lose_effect(self) -> bool:
        # A failover may follow the move.
        return bool(self.cluster.shim.fault_end())


class Grow(OnNewVolume):
    """The volume has a device and no mount, because a mounted ext4 grows only with a capability that containers lack."""

    line = "volume grow new --size 32M --json"

    def prepare(self) -> None:
        self.create_new("--size 16M")
        self.cluster.need(self.primary, "volume attach new")
        self.site.health.require()

    def has_effect(self) -> bool:
        return self.volume("new").size == 32 * MIB

    def expect(self) -> None:
        if self.is_killed:
            # A FUSE device ends with its daemon. If it has survived, this changes nothing.
            self.cluster.need(self.primary, "volume attach new")
            self.site.require_recovery()
        size = self.cluster.use_data(self.primary, "blockdev --getsize64 /dev/shimai/new")
        if int(size) != 32 * MIB:
            raise Finding(Check.REPLY, f"the volume has grown, and its device has {size.strip()} bytes")

    def reverse(self) -> list[str]:
        return ["volume detach new", *super().reverse()]


class ReplaceDisk(Operation):
    line = "volume replace-disk data {peer} --json"

    def has_effect(self) -> bool:
        return self.volume("data").disks != self.before.disks


class LostFile(OnNewVolume):
    """Another program deletes the Secondary's disk file, and the leader replaces that disk."""

    def prepare(self) -> None:
        self.create_new("--size 16M")
        volume = self.volume("new")
        self.lost = next(path for node, path in volume.disks.items() if node != volume.primary)

    def act(self) -> Output:
        def is_replaced() -> bool:
            self.cluster.read_volumes()
            return self.has_effect()

        self.lost.unlink(missing_ok=True)
        self.cluster.until(is_replaced, REPLACEMENT_SECONDS, 0.2)
        return DONE

    def has_effect(self) -> bool:
        return "new" in self.cluster.volumes and self.lost not in self.volume("new").disks.values()


class SaveFile(OnNewVolume):
    """Another program deletes the Primary's disk file, and the node writes it again when the volume stops."""

    roles = (Role.PRIMARY, Role.PEER)

    def prepare(self) -> None:
        self.create_new("--size 16M")
        volume = self.volume("new")
        self.deleted = volume.disks[volume.primary]
        self.deleted.unlink()

    def act(self) -> Output:
        stopped = self.cluster.shimai(THIRD, "resource disable new-clone --wait=20")
        started = self.cluster.shimai(THIRD, "resource enable new-clone --wait=20")
        return started if stopped.code == 0 else stopped

    def has_effect(self) -> bool:
        return self.deleted.exists()


class MovePool(OnNewVolume):
    line = "volume move-pool new other --json"

    def prepare(self) -> None:
        self.create_new("--size 16M --mount /srv/new --fs ext4")
        self.cluster.need(self.primary, "snapshot create new first")
        self.cluster.need(self.primary, f"pool create other --dir {self.cluster.work}/other")

    def has_effect(self) -> bool:
        return all(path.is_relative_to(self.cluster.work / "other") for path in self.volume("new").disks.values())

    def reverse(self) -> list[str]:
        return [*super().reverse(), "pool delete other"]


class Rebalance(OnNewVolume):
    line = "volume rebalance --json"

    def prepare(self) -> None:
        self.create_new("--size 16M --mount /srv/new --fs ext4")
        # A preference keeps the copies of `data` where the other operations expect them.
        self.cluster.need(self.primary, self.expand(f"constraint location data prefers {self.primary}=1 {{peer}}=1"))

    def has_effect(self) -> bool:
        return THIRD in self.volume("new").disks

    def reverse(self) -> list[str]:
        preferences = " ".join(f"location-data-clone-{node}-1" for node in (self.primary, self.peer))
        return [*super().reverse(), f"constraint remove {preferences}"]


class AddCopy(OnNewVolume):
    line = f"volume add-copy new {THIRD} --json"

    def prepare(self) -> None:
        self.create_new("--size 16M --mount /srv/new --fs ext4")

    def has_effect(self) -> bool:
        return THIRD in self.volume("new").disks


class Delete(Operation):
    line = "volume delete new --yes --json"

    def prepare(self) -> None:
        self.create_new("--size 16M --mount /srv/new --fs ext4")

    def has_effect(self) -> bool:
        return "new" not in self.cluster.volumes

    def expect(self) -> None:
        del self.data.expected["new"]


class Rename(Operation):
    line = "volume rename new renamed --json"

    def prepare(self) -> None:
        self.create_new("--size 16M")

    def has_effect(self) -> bool:
        return "renamed" in self.cluster.volumes

    def expect(self) -> None:
        self.data.expected["renamed"] = self.data.expected.pop("new")

    def reverse(self) -> list[str]:
        return ["volume delete renamed --yes"]


class TakeOver(Operation):
    """The cluster takes over a Primary that `drbdadm` has promoted."""

    roles = (Role.PRIMARY, Role.PEER)

    def prepare(self) -> None:
        cluster = self.cluster
        # A deleted resource keeps its grant record, so each attempt has another name.
        self.name = f"r{len(self.site.points)}"
        agent = f"ocf:linbit:drbd drbd_resource={self.name}"
        self.line = f"resource create {self.name} {agent} promotable --if-not-exists --wait=20 --json"
        self.disks = {node: cluster.work / node / "taken.img" for node in (self.primary, self.peer)}
        hosts = "".join(
            f"on {node} {{ device /dev/drbd0; disk {disk}; meta-disk internal; address {cluster.addresses[node]}:7600; }}\n"
            for node, disk in self.disks.items()
        )
        net = 'net { cram-hmac-alg sha256; shared-secret "x"; }'
        (cluster.work / "empty.conf").write_text(f"resource {self.name} {{\n{net}\n{hosts}}}\n")
        for node, disk in self.disks.items():
            disk.write_bytes(bytes(4 * MIB))
            self.drbdadm(node, "create-md --force", "up")
        self.drbdadm(self.primary, "wait-connect", "primary --force", "wait-sync")
        self.written = os.urandom(64 << 10)
        self.data.buffer.write_bytes(self.written)
        cluster.use_data(self.primary, f"dd if={self.data.buffer} of=/dev/drbd0 bs=64k conv=fsync")

    def act(self) -> Output:
        cluster = self.cluster
        output = super().act()
        if output.code:
            # A restarted daemon leaves a resource down until the cluster manages it, so its owner brings it up.
            cluster.until(lambda: time.monotonic() > cluster.shim.fault_end(), COMMAND_SECONDS, 0.1)
            cluster.start(*self.disks)
            for node in self.disks:
                cluster.shimai(node, f"up {self.name}")
        return output

    def drbdadm(self, node: str, *commands: str) -> None:
        for command in commands:
            output = self.cluster.run(node, ["drbdadm", *command.split(), self.name], 30)
            if output.code != 0:
                raise NotSetUp(f"{node}: drbdadm {command}: {output.text}")

    def has_effect(self) -> bool:
        return f"drbd_resource={self.name}" in self.cluster.shimai(self.cluster.witness(), "resource config").text

    def expect(self) -> None:
        for node, disk in self.disks.items():
            if not disk.read_bytes().startswith(self.written):
                raise Finding(Check.DATA, f"{self.name} on {node} lacks written blocks")

    def reverse(self) -> list[str]:
        return [f"resource delete {self.name} --wait"]


class Adopt(TakeOver):
    """A resource that the cluster has taken over becomes a volume, and each node allocates a file for its checksums."""

    def prepare(self) -> None:
        super().prepare()
        self.cluster.need(self.primary, self.line)
        self.site.health.require()
        self.line = f"volume adopt {self.name} --json"

    def act(self) -> Output:
        output = super().act()
        self.cluster.read_volumes()
        if output.code == 0 or self.has_effect():
            (self.cluster.work / "empty.conf").write_text("")
        return output

    def has_effect(self) -> bool:
        return self.name in self.cluster.volumes

    def reverse(self) -> list[str]:
        return [f"resource delete {self.name}-disk --wait", f"volume delete {self.name} --yes --force"]


class ReplaceAdoptedDisk(Adopt):
    """The peer marks the adopted disk that it leaves behind as Outdated."""

    def prepare(self) -> None:
        super().prepare()
        self.cluster.need(self.primary, self.line)
        (self.cluster.work / "empty.conf").write_text("")
        self.site.health.require()
        self.line = f"volume replace-disk {self.name} {self.peer} --json"

    def act(self) -> Output:
        return self.cluster.shimai(self.primary, self.line)

    def has_effect(self) -> bool:
        return self.volume(self.name).disks[self.peer] != self.disks[self.peer]


# Snapshots and backups


class Capture(Operation):
    """An image of the mount also has what is only in the page cache, unless the reply says that the flush has failed."""

    def prepare(self) -> None:
        self.flushed = self.data.current()
        self.cached = self.data.write_without_flush()
        self.devices = self.cluster.mounted_devices()

    def act(self) -> Output:
        output = super().act()
        if (
            output.code
            or re.search("flush|freez|frozen", output.text)
            or self.cluster.mounted_devices() != self.devices
        ):
            self.cached = b""
        return output

    def captured(self) -> Contents:
        return Contents(self.flushed.blocks + self.cached, self.flushed.records)


class Snapshot(Capture):
    line = "snapshot create data new --json"

    def has_effect(self) -> bool:
        return "new" in self.volume("data").snapshots

    def expect(self) -> None:
        self.data.expected["data@new"] = self.captured()

    def reverse(self) -> list[str]:
        return ["snapshot delete data new"]


class OnLayers(Operation):
    """The image `base` gets the layers `first` and `second`, each with other contents."""

    roles = (Role.PRIMARY, Role.PEER)

    def prepare(self) -> None:
        for name in "first", "second":
            self.data.write("data")
            self.data.expected[f"data@{name}"] = self.data.current()
            self.cluster.need(self.primary, f"snapshot create data {name}")
        self.site.health.require()

    def files(self, node: str, extension: str) -> list[Path]:
        return list(self.before.disks[node].parent.glob(f"data-*.{extension}"))

    def reverse(self) -> list[str]:
        return [f"snapshot delete data {name}" for name in self.volume("data").snapshots if name != "base"]


class Unite(OnLayers):
    """Deletes a snapshot whose blocks the next one gets."""

    deleted = "first"

    def act(self) -> Output:
        output = self.cluster.shimai(self.primary, f"snapshot delete data {self.deleted} --json")

        def is_merged() -> bool:
            return all(len(self.files(node, "*")) == 3 for node in self.before.disks)

        # The nodes merge after the reply. The check for leaks finds a merge that never ends.
        if output.code == 0:
            self.cluster.until(is_merged, MERGE_SECONDS, 0.2)
        return output

    def has_effect(self) -> bool:
        return self.deleted not in self.volume("data").snapshots

    def expect(self) -> None:
        del self.data.expected[f"data@{self.deleted}"]


class Fold(Unite):
    """Deletes the image, into which the nodes write the next snapshot."""

    deleted = "base"

    def reverse(self) -> list[str]:
        self.data.expected["data@base"] = self.data.current()
        return ["snapshot create data base", *super().reverse()]


class LayerClone(OnLayers):
    line = "volume clone data@second new --nodes {pair} --mount /srv/new --json"

    def has_effect(self) -> bool:
        return "new" in self.cluster.volumes

    def expect(self) -> None:
        self.data.expected["new"] = Contents(self.data.expected["data@second"].blocks)

    def reverse(self) -> list[str]:
        return ["volume delete new --yes", *super().reverse()]


class LayerTransfer(OnLayers):
    """The peer has lost the newest layer, and gets it from the Primary."""

    def act(self) -> Output:
        lost = max(self.files(self.peer, "layer"), key=lambda path: path.stat().st_mtime_ns)
        lost.unlink()
        # Any change of the volume makes its nodes look for their parts. Otherwise they do within a minute.
        for change in "attempt=1", "attempt=":
            self.cluster.shimai(THIRD, f"volume set data --label {change}")
        self.cluster.until(self.has_effect, 60 + MERGE_SECONDS, 0.2)
        return DONE

    def has_effect(self) -> bool:
        return len(self.files(self.peer, "layer")) == 2


class Backup(Capture):
    line = "backup data {backups}"
    command_has_shim = True

    def prepare(self) -> None:
        super().prepare()
        self.earlier = self.site.list_backups()

    def has_effect(self) -> bool:
        return self.site.list_backups() != self.earlier

    def expect(self) -> None:
        self.data.check_backup(self.site.list_backups()[-1] / "volume-0.qcow2", self.captured())


class S3Backup(Capture):
    """The second backup of a chain, so that the command both reads and writes objects."""

    line = f"backup data s3://{BUCKET}/sweep"
    command_has_shim = True

    def prepare(self) -> None:
        self.site.s3.ask("delete sweep")
        shutil.rmtree(self.site.s3.directory / BUCKET, ignore_errors=True)
        self.cluster.need(self.primary, self.line)
        self.data.write("data")
        super().prepare()

    def manifests(self) -> list[str]:
        return [key for key in self.site.s3.ask("keys") if "/manifest." in key]

    def has_effect(self) -> bool:
        return len(self.manifests()) > 1

    def expect(self) -> None:
        manifest = self.site.s3.download() / self.manifests()[-1]
        self.data.check_backup(manifest.with_name(f"volume-0{manifest.suffix}.qcow2"), self.captured())


class Restore(Create):
    line = "volume create new --from-backup {backups}/data/000001 --nodes {pair} --mount /srv/new --json"
    command_has_shim = True
    resumes_when_repeated = True

    def expect(self) -> None:
        self.data.expected["new"] = self.site.backed_up


class ImportImage(Restore):
    """The command runs on the node without a copy. A full backup is an ordinary qcow2 image."""

    line = "volume create new --from {backups}/data/000001/volume-0.qcow2 --nodes {pair} --mount /srv/new --json"

    def act(self) -> Output:
        return self.cluster.shimai(THIRD, self.expand(self.line), has_shim=self.command_has_shim)


class ImportDirectory(Restore):
    line = "volume create new --from {backups}/files --size 16M --nodes {pair} --mount /srv/new --fs ext4 --json"
    contents: Contents

    def prepare(self) -> None:
        self.contents = Contents(os.urandom(MIB // 4))
        directory = self.site.backups / "files"
        directory.mkdir(exist_ok=True)
        (directory / "file").write_bytes(self.contents.blocks)

    def expect(self) -> None:
        self.data.expected["new"] = self.contents


class ImportInPlace(Restore):
    """The source is the volume's mount point, so the command renames it to `new.before-import`."""

    line = "volume create new --from /srv/new --size 16M --nodes {pair} --mount /srv/new --fs ext4 --json"
    contents: Contents

    def prepare(self) -> None:
        self.contents = Contents(os.urandom(MIB // 4))
        self.data.buffer.write_bytes(self.contents.blocks)
        copy = f"rm -rf /srv/new.before-import* && mkdir -p /srv/new && cp {self.data.buffer} /srv/new/file"
        # The mount point of an earlier volume is immutable until the node has released it.
        if not self.cluster.until(lambda: self.cluster.run(self.primary, ["sh", "-c", copy], 5).code == 0, 15, 0.5):
            raise NotSetUp(f"{self.primary}: /srv/new is not writable")

    def expect(self) -> None:
        self.data.expected["new"] = self.contents
        self.cluster.use_data(self.primary, f"cp /srv/new.before-import/file {self.data.buffer}")
        if self.data.buffer.read_bytes() != self.contents.blocks:
            raise Finding(Check.DATA, "the original file has changed")


class Overwrite(Operation):
    """Replaces the contents of a volume with earlier ones, and keeps the replaced ones in a snapshot."""

    volume_name = ""
    earlier: Contents
    replaced: Contents

    def has_effect(self) -> bool:
        return self.data.read(self.volume_name) != self.replaced.blocks

    def saved(self) -> list[str]:
        return [name for name in self.volume(self.volume_name).snapshots if name.startswith("before-")]

    def expect(self) -> None:
        if not self.saved():
            raise Finding(Check.DATA, "the replaced data has no snapshot")
        self.data.expected[self.volume_name] = self.earlier
        # A repeated command may have added a later snapshot, of data that the first one had already replaced.
        self.data.expected[f"{self.volume_name}@{self.saved()[0]}"] = self.replaced


class Rollback(Overwrite):
    line = "snapshot rollback data base --yes --json"
    volume_name = "data"
    restarts_mount = True

    def prepare(self) -> None:
        self.earlier = self.data.expected["data@base"]
        self.replaced = self.data.current()

    def expect(self) -> None:
        super().expect()
        self.data.journal.forget_earlier_runs()

    def reverse(self) -> list[str]:
        return [f"snapshot delete data {name}" for name in self.saved()]


class RestoreInPlace(Overwrite, OnNewVolume):
    """The volume has no mount, because `restore` stops none."""

    line = "restore --yes new {backups}/in-place"
    volume_name = "new"
    command_has_shim = True
    resumes_when_repeated = True

    def prepare(self) -> None:
        directory = self.site.backups / "in-place"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        self.earlier = self.create_new("--size 16M")
        self.cluster.need(self.volume("new").primary, f"backup new {directory}")
        self.replaced = self.data.write("new")

    def act(self) -> Output:
        return self.cluster.shimai(self.volume("new").primary, self.expand(self.line), has_shim=self.command_has_shim)


class RelayedRestore(RestoreInPlace):
    """The command runs on the member without a copy."""

    def act(self) -> Output:
        return self.cluster.shimai(THIRD, self.expand(self.line), has_shim=self.command_has_shim)


class MountSnapshot(Operation):
    """The member without a copy mounts a snapshot, copies its file and unmounts it."""

    source = "data@base"

    def prepare(self) -> None:
        self.copy = self.cluster.work / "copied"
        self.is_done = False

    def act(self) -> Output:
        # An earlier attempt may have left its mount.
        self.cluster.shimai(THIRD, "umount /srv/old")
        line = self.expand(f"mount {self.source} /srv/old")
        output = self.cluster.shimai(THIRD, line, has_shim=self.command_has_shim)
        if output.code == 0:
            output = self.cluster.run(THIRD, ["cp", "/srv/old/file", str(self.copy)], COMMAND_SECONDS)
        if output.code == 0:
            output = self.cluster.shimai(THIRD, "umount /srv/old", has_shim=self.command_has_shim)
        self.is_done = output.code == 0
        return output

    def has_effect(self) -> bool:
        return self.is_done

    def contents(self) -> Contents:
        return self.data.expected["data@base"]

    def expect(self) -> None:
        if self.copy.read_bytes() != self.contents().blocks:
            raise Finding(Check.DATA, f"the mount of {self.source} has other data")


class MountBackup(MountSnapshot):
    source = "{backups}/data/000001"
    roles = (Role.THIRD,)
    command_has_shim = True

    def contents(self) -> Contents:
        return self.site.backed_up


OPERATIONS: dict[str, type[Operation]] = {
    "idle": Idle,
    "failover": Failover,
    "start": Start,
    "create": Create,
    "move": Move,
    "grow": Grow,
    "snapshot": Snapshot,
    "unite": Unite,
    "fold": Fold,
    "layer-clone": LayerClone,
    "layer-transfer": LayerTransfer,
    "rollback": Rollback,
    "backup": Backup,
    "s3-backup": S3Backup,
    "restore": Restore,
    "restore-in-place": RestoreInPlace,
    "relayed-restore": RelayedRestore,
    "mount-snapshot": MountSnapshot,
    "mount-backup": MountBackup,
    "import-image": ImportImage,
    "import-directory": ImportDirectory,
    "import-in-place": ImportInPlace,
    "replace-disk": ReplaceDisk,
    "lost-file": LostFile,
    "save-file": SaveFile,
    "move-pool": MovePool,
    "rebalance": Rebalance,
    "add-copy": AddCopy,
    "rename": Rename,
    "delete": Delete,
    "join": Join,
    "alert": Alert,
    "take-over": TakeOver,
    "adopt": Adopt,
    "replace-adopted-disk": ReplaceAdoptedDisk,
}
