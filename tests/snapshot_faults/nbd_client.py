"""An NBD client with one request at a time. Every failure is an OSError."""

import contextlib
import enum
import os
import socket
import struct
from typing import Self

from cluster import Cluster
from images import MIB, Image, blocks

REQUEST = struct.Struct(">IHHQQI")
REQUEST_MAGIC = 0x25609513
FIXED_NEWSTYLE_WITHOUT_ZEROES = 3
OPTION_GO = 7
REPLY_ACK = 1
REPLY_INFO = 3
REPLY_ERROR_BIT = 1 << 31
READ_BYTES_MAX = 2 * MIB


class Kind(enum.IntEnum):
    READ = 0
    WRITE = 1
    DISCONNECT = 2
    FLUSH = 3
    TRIM = 4
    WRITE_ZEROES = 6


class NbdClient:
    def __init__(self, cluster: Cluster, node: str, export: str, seconds: float = 30) -> None:
        self.size = 0
        self.link = socket.socket(socket.AF_UNIX)
        self.link.settimeout(seconds)
        volume = export.partition("@")[0]
        self.link.connect(f"{cluster.work}/{node}/run/{volume}.nbd")
        self.receive(18)
        option = struct.pack(">I8sIII", FIXED_NEWSTYLE_WITHOUT_ZEROES, b"IHAVEOPT", OPTION_GO, len(export) + 6, len(export))
        self.link.sendall(option + export.encode() + bytes(2))
        kind = 0
        while kind != REPLY_ACK:
            kind, length = struct.unpack(">12xII", self.receive(20))
            data = self.receive(length)
            if kind & REPLY_ERROR_BIT:
                raise OSError(f"{node} refuses {export}: {data.decode(errors='replace')}")
            if kind == REPLY_INFO and data[:2] == bytes(2):
                self.size = struct.unpack_from(">Q", data, 2)[0]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: object, *_: object) -> None:
        with contextlib.suppress(OSError), self.link:
            if not error:
                self.link.sendall(REQUEST.pack(REQUEST_MAGIC, 0, Kind.DISCONNECT, 0, 0, 0))
                # The next command must not find this client.
                self.link.recv(1)

    def receive(self, count: int) -> bytes:
        data = bytearray(count)
        rest = memoryview(data)
        while rest:
            received = self.link.recv_into(rest)
            if not received:
                raise OSError("the server has closed the connection")
            rest = rest[received:]
        return bytes(data)

    def request(self, kind: Kind, at: int = 0, length: int = 0, data: bytes = b"") -> bytes:
        self.link.sendall(REQUEST.pack(REQUEST_MAGIC, 0, kind, 0, at, length) + data)
        error = struct.unpack(">4xI8x", self.receive(16))[0]
        if error:
            raise OSError(error, f"{os.strerror(error)} at {at}")
        return self.receive(length) if kind == Kind.READ else b""

    def read_all(self) -> Image:
        offsets = range(0, self.size, READ_BYTES_MAX)
        return blocks(b"".join(self.request(Kind.READ, at, min(READ_BYTES_MAX, self.size - at)) for at in offsets))
