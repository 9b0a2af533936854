"""The threads that write to volumes and read snapshots while commands run."""

import contextlib
import random
import threading
import time
from collections.abc import Callable

from cluster import NODES
from images import BLOCK, blocks, difference
from model import Volume
from nbd_client import Kind, NbdClient
from trial import Trial

# `part` begins within a block, and `same` writes what is there.
CHANGES = ["new"] * 6 + ["part", "same", "zeroes", "trim", "trim", "zero-data"]
BLOCK_COUNTS = [1, 1, 2, 5, 16, 17, 40, 130]


class Clients:
    def __init__(self, trial: Trial) -> None:
        self.trial = trial
        self.threads: list[threading.Thread] = []
        self.should_stop = threading.Event()
        self.wrong_reads: list[str] = []

    def start_writer(self, volume: Volume, batches: int, pause: float) -> None:
        def write(dice: random.Random) -> None:
            for _ in range(batches):
                self.write_batch(volume, dice)
                if self.should_stop.wait(dice.uniform(0, pause)):
                    return

        self.start(write)

    def start_reader(self, volume: Volume) -> None:
        self.start(lambda dice: self.read_snapshots(volume, dice))

    def start(self, work: Callable[[random.Random], None]) -> None:
        self.should_stop.clear()
        thread = threading.Thread(target=work, args=[random.Random(self.trial.dice.random())], daemon=True)
        self.threads.append(thread)
        thread.start()

    def have_ended(self, seconds: float = 0) -> bool:
        return self.trial.cluster.until(lambda: not any(thread.is_alive() for thread in self.threads), seconds, 0.02)

    def stop(self, seconds: float) -> bool:
        """Returns false if a client still waits for a request."""
        self.should_stop.set()
        if self.have_ended(seconds):
            self.threads = []
        return not self.threads

    def write_batch(self, volume: Volume, dice: random.Random) -> None:
        """Writes and trims a few ranges, flushes them, and repeats all that until it succeeds."""
        requests = self.draw_batch(volume, dice)
        while True:
            for node in dice.sample(NODES, len(NODES)):
                with contextlib.suppress(OSError), NbdClient(self.trial.cluster, node, volume.name, 600) as client:
                    for request in requests:
                        client.request(*request)
                    client.request(Kind.FLUSH)
                    volume.durable = len(volume.history) - 1
                    self.trial.counts["checked"]["flushed batches"] += 1
                    return
            time.sleep(0.2)

    def draw_batch(self, volume: Volume, dice: random.Random) -> list[tuple[Kind, int, int, bytes]]:
        """Returns requests that do not overlap, and adds their result to the volume's history."""
        image = list(volume.history[-1])
        taken = set(self.trial.template.fixed_blocks)
        requests = []
        for _ in range(dice.randint(1, 4)):
            first = dice.choice([dice.randrange(len(image)), dice.randrange(1024), len(image) - dice.randint(1, 300)])
            extent = range(first, min(len(image), first + dice.choice(BLOCK_COUNTS)))
            if taken.intersection(extent):
                continue
            taken.update(extent)
            change = dice.choice(CHANGES)
            old = b"".join(image[first : extent.stop])
            skipped = dice.randrange(1, 8) * 512 if change == "part" else 0
            if change in ("new", "part"):
                data = dice.randbytes(len(old) - skipped)
            else:
                data = old if change == "same" else bytes(len(old))
            image[first : extent.stop] = blocks(old[:skipped] + data)
            kind = {"zeroes": Kind.WRITE_ZEROES, "trim": Kind.TRIM}.get(change, Kind.WRITE)
            requests.append((kind, first * BLOCK + skipped, len(data), data if kind == Kind.WRITE else b""))
        volume.history.append(tuple(image))
        return requests

    def read_snapshots(self, volume: Volume, dice: random.Random) -> None:
        """A read may fail during a fault, but must never return other data."""
        # The name of a deleted `before-...` can return with other contents.
        snapshots = [(name, instant) for name, instant in list(volume.snapshots.items()) if not name.startswith("before-")]
        known = [(name, instant.history[0]) for name, instant in snapshots if instant.end == 0]
        for _ in range(6 if known else 0):
            name, wanted = dice.choice(known)
            node = dice.choice(NODES)
            export = f"{volume.name}@{name}"
            with contextlib.suppress(OSError), NbdClient(self.trial.cluster, node, export, 10) as client:
                found = client.read_all()
                self.trial.counts["checked"]["reads during commands"] += 1
                if found != wanted:
                    self.wrong_reads.append(f"{export} on {node} {difference(found, wanted)}")
                self.should_stop.wait(dice.uniform(0, 0.3))
