"""Asks through TLS for more than sockets hold, says DISC, and reads nothing until standard input ends.

Arguments: URI. Prints a line when all is asked for.
"""

import sys

import nbd


def main(uri):
    handle = nbd.NBD()
    handle.set_uri_allow_local_file(True)
    handle.connect_uri(uri)
    handle.aio_pread(nbd.Buffer(32 << 20), 0)
    handle.aio_disconnect()
    print("asked", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main(*sys.argv[1:])
