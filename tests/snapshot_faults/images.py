"""The contents of volumes, as tuples of blocks, and the file system with which each volume begins."""

import mmap
import os
import random
from pathlib import Path

from testbed.machines import must

MIB = 1 << 20
BLOCK = 4096
ZEROES = bytes(BLOCK)
FILE_SYSTEM_BLOCKS = 768
FILE_BLOCKS = 512

Image = tuple[bytes, ...]


def blocks(data: bytes) -> Image:
    pieces = (data[at : at + BLOCK] for at in range(0, len(data), BLOCK))
    # All blocks of zeroes share one object, which saves most of the memory.
    return tuple(ZEROES if piece == ZEROES else piece for piece in pieces)


def padded(image: Image, count: int) -> Image:
    return image + (ZEROES,) * (count - len(image))


def difference(found: Image, wanted: Image) -> str:
    """The end of a sentence about the object that has `found`."""
    other = [index for index, pair in enumerate(zip(found, wanted)) if pair[0] != pair[1]]
    sample = [f"{found[index][:8].hex()} for {wanted[index][:8].hex()}" for index in other[:1]]
    return f"has {len(found)} blocks for {len(wanted)}, and {len(other)} differ: {other[:8]} {sample}"


def read_directly(path: Path, count: int) -> Image:
    """Reads the first `count` bytes of a file from its disk, and not from the page cache."""
    with open(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", 0) as file, mmap.mmap(-1, count) as buffer:
        length = file.readinto(buffer)
        return blocks(buffer[:length])


class Template:
    """An ext4 with one file. Clients overwrite only that file's blocks in it, so every snapshot and backup can be mounted."""

    def __init__(self, work: Path, dice: random.Random) -> None:
        contents = dice.randbytes(FILE_BLOCKS * BLOCK)
        files = work / "files"
        files.mkdir()
        (files / "file").write_bytes(contents)
        path = work / "template"
        must("mkfs.ext4", "-q", "-b4096", "-N16", "-O^has_journal,^resize_inode", "-d", files, path, str(FILE_SYSTEM_BLOCKS))
        self.image = blocks(path.read_bytes())
        numbers = {block: index for index, block in enumerate(self.image)}
        self.file_blocks = [numbers[block] for block in blocks(contents)]
        self.fixed_blocks = set(range(FILE_SYSTEM_BLOCKS)) - set(self.file_blocks)
