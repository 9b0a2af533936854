"""An ext4 disk with a volatile write cache. A process of its own serves it as one FUSE file, below a loop device."""

import contextlib
import ctypes
import enum
import errno
import mmap
import os
import random
import struct
import time
from pathlib import Path

from images import BLOCK, MIB
from testbed.errors import NotSetUp
from testbed.machines import must


class Power(enum.IntEnum):
    ON = 0
    # Requests wait, so that no program sees an error before it is killed.
    FROZEN = 1
    OFF = 2


class Field(enum.IntEnum):
    """The numbers that the test shares with the disk's process."""

    POWER = 0
    # The disk freezes instead of the flush that takes this to 0.
    FLUSHES_LEFT = 1
    LOST_BLOCKS = 2
    IGNORES_FLUSHES = 3


class Request(enum.IntEnum):
    """The operation codes of linux/fuse.h."""

    GETATTR = 3
    SETATTR = 4
    OPEN = 14
    READ = 15
    WRITE = 16
    STATFS = 17
    RELEASE = 18
    FSYNC = 20
    FLUSH = 25
    INIT = 26
    FALLOCATE = 43


# The code, the request's id, and for I/O the file handle, the offset and the length. The data of a write follows at DATA_OFFSET.
HEADER = struct.Struct("<4xIQ24xQQI")
DATA_OFFSET = 80
FOPEN_DIRECT_IO = 1
BIG_WRITES_AND_MAX_PAGES = 1 << 5 | 1 << 22


class Disk:
    def __init__(self, path: Path, mib: int, seed: float) -> None:
        self.path = path
        self.shared = memoryview(mmap.mmap(-1, BLOCK)).cast("i")
        image = path.with_suffix(".img")
        options = ["-q", "-b4096", "-m0", "-N2048", "-Jsize=8", "-Elazy_itable_init=0,lazy_journal_init=0"]
        must("mkfs.ext4", *options, image, f"{mib}M")
        path.touch()
        channel = os.open("/dev/fuse", os.O_RDWR)
        if ctypes.CDLL(None).mount(b"disk", bytes(path), b"fuse", 0, b"fd=%d,rootmode=100000,user_id=0,group_id=0" % channel):
            raise NotSetUp("cannot mount with FUSE")
        if not os.fork():
            try:
                Server(mmap.mmap(os.open(image, os.O_RDWR), 0), self.shared, random.Random(seed)).serve(channel)
            finally:
                os._exit(0)
        os.close(channel)

    @property
    def power(self) -> Power:
        return Power(self.shared[Field.POWER])

    def set_power(self, power: Power) -> None:
        self.shared[Field.FLUSHES_LEFT] = 0
        self.shared[Field.POWER] = power

    def mount_command(self, directory: Path) -> list[str]:
        """Mounting also switches the disk on. The loop device ends with the mount."""
        script = "mkdir -p $1; loop=$(losetup -f --show $0) || exit; mount -t ext4 $loop $1; code=$?; losetup -d $loop; exit $code"
        return ["sh", "-c", script, str(self.path), str(directory)]


class Server:
    """Writes go to the medium at once. The first open after a power cut puts back what the unflushed ones have replaced."""

    def __init__(self, medium: mmap.mmap, shared: memoryview, dice: random.Random) -> None:
        self.medium = medium
        self.shared = shared
        self.dice = dice
        # The file handle. Requests with that of an earlier boot fail.
        self.boot = 1
        # The offset and the former data of each unflushed write.
        self.unflushed: list[tuple[int, bytes]] = []

    def serve(self, channel: int) -> None:
        request = memoryview(bytearray(MIB + BLOCK))
        while os.readv(channel, [request]):
            code, unique, handle, at, length = HEADER.unpack_from(request)
            error = 0
            reply = b""
            if code in (Request.READ, Request.WRITE, Request.FSYNC, Request.FALLOCATE):
                self.wait_for_power(code)
                if self.shared[Field.POWER] == Power.OFF or handle != self.boot:
                    error = errno.EIO
                else:
                    reply = self.transfer(code, at, length, request[DATA_OFFSET:])
            elif (described := self.describe(code)) is not None:
                reply = described
            else:
                error = errno.ENOSYS
            # Some requests have no reply.
            with contextlib.suppress(OSError):
                os.writev(channel, [struct.pack("<IiQ", 16 + len(reply), -error, unique), reply])

    def wait_for_power(self, code: int) -> None:
        if code == Request.FSYNC and self.shared[Field.FLUSHES_LEFT] > 0 and self.shared[Field.POWER] == Power.ON:
            self.shared[Field.FLUSHES_LEFT] -= 1
            if not self.shared[Field.FLUSHES_LEFT]:
                self.shared[Field.POWER] = Power.FROZEN
        while self.shared[Field.POWER] == Power.FROZEN:
            time.sleep(0.005)

    def transfer(self, code: int, at: int, length: int, data: memoryview) -> bytes:
        if code == Request.READ:
            return self.medium[at : at + length]
        if code == Request.FSYNC:
            if not self.shared[Field.IGNORES_FLUSHES]:
                self.unflushed = []
            return b""
        self.unflushed.append((at, self.medium[at : at + length]))
        if code == Request.FALLOCATE:
            self.medium[at : at + length] = bytes(length)
            return b""
        self.medium[at : at + length] = data[:length]
        return struct.pack("<I4x", length)

    def describe(self, code: int) -> bytes | None:
        """The reply to a request that transfers no data. None if the request is not supported."""
        size = len(self.medium)
        match code:
            case Request.OPEN:
                if self.shared[Field.POWER] == Power.OFF:
                    self.switch_on()
                return struct.pack("<QI4x", self.boot, FOPEN_DIRECT_IO)
            case Request.INIT:
                return struct.pack("<4I2H2IH34x", 7, 31, 0, BIG_WRITES_AND_MAX_PAGES, 16, 12, MIB, 1, MIB // BLOCK)
            case Request.GETATTR | Request.SETATTR:
                return struct.pack("<Q8x3Q24x12x2I12xI4x", 1 << 30, 1, size, size // 512, 0o100600, 1, BLOCK)
            case Request.STATFS:
                return struct.pack("<40x3I28x", BLOCK, 255, BLOCK)
            case Request.RELEASE | Request.FLUSH:
                return b""
        return None

    def switch_on(self) -> None:
        """Loses all unflushed blocks, or a random half of them."""
        share = 1 if self.shared[Field.IGNORES_FLUSHES] else self.dice.choice([1, 0.5])
        for at, old in reversed(self.unflushed):
            for start in range(0, len(old), BLOCK):
                if self.dice.random() < share:
                    piece = old[start : start + BLOCK]
                    self.medium[at + start : at + start + len(piece)] = piece
                    self.shared[Field.LOST_BLOCKS] += 1
        self.unflushed = []
        self.boot += 1
        self.shared[Field.POWER] = Power.ON
