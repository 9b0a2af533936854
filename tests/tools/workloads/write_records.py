"""Writes numbered 4 KiB records through one descriptor, and prints each number once its write is acknowledged.

write_records.py fsync FILE     holds a POSIX lock on the file, and calls fsync after each write
write_records.py direct DEVICE  uses O_DIRECT and never flushes

The first error ends the program.
"""

import fcntl
import itertools
import mmap
import os
import sys
import time

RECORD_BYTES = 4096


def main(mode: str, path: str) -> None:
    is_direct = mode == "direct"
    descriptor = os.open(path, os.O_WRONLY | (os.O_DIRECT if is_direct else os.O_CREAT))
    if not is_direct:
        fcntl.lockf(descriptor, fcntl.LOCK_EX)
    # O_DIRECT needs an aligned buffer.
    record = mmap.mmap(-1, RECORD_BYTES)
    for number in itertools.count(1):
        record[:] = f"{number}\n".encode().ljust(RECORD_BYTES, b"\0")
        if os.pwrite(descriptor, record, (number - 1) * RECORD_BYTES) != RECORD_BYTES:
            raise OSError("short write")
        if not is_direct:
            os.fsync(descriptor)
        print(f"acknowledged {number}", flush=True)
        time.sleep(0.25)


if __name__ == "__main__":
    main(*sys.argv[1:])
