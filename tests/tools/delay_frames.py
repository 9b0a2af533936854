"""Relays Ethernet frames between two tap devices, and delays each one. It needs no netem in the kernel.

Usage: delay_frames.py TAP TAP SECONDS. It prints a line when it is ready, and ends with its standard input.
"""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress

TUNSETIFF = 0x400454CA
IFF_TAP = 0x0002
IFF_NO_PI = 0x1000


def create_tap(name: str) -> int:
    """Create a tap device that exists while this process does."""
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return descriptor


def main() -> None:
    """Relay frames until the standard input is closed."""
    one, other = create_tap(sys.argv[1]), create_tap(sys.argv[2])
    opposite, delay = {one: other, other: one}, float(sys.argv[3])
    queue: deque[tuple[float, int, bytes]] = deque()
    print("ready", flush=True)
    while True:
        timeout = max(0.0, queue[0][0] - time.monotonic()) if queue else None
        readable, _, _ = select.select([sys.stdin.fileno(), one, other], [], [], timeout)
        if sys.stdin.fileno() in readable:
            return
        queue.extend((time.monotonic() + delay, opposite[tap], os.read(tap, 1 << 16)) for tap in readable)
        while queue and queue[0][0] <= time.monotonic():
            _, tap, frame = queue.popleft()
            # A device that is down drops the frame.
            with suppress(OSError):
                os.write(tap, frame)


if __name__ == "__main__":
    main()
