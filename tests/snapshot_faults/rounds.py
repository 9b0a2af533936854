"""Plays the rounds. Each has a few commands, then one with a fault, perhaps more while the fault lasts, and then all checks."""

import contextlib
import functools
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable

import commands
import faults
from backups import check_backups
from checks import Check, Finding
from clients import Clients
from cluster import NODES
from commands import NEED_AN_IDLE_VOLUME, Command, Outcome
from data import check_and_remove_mounts, check_volumes
from disks import Field
from faults import Faults, RunningCommand
from health import Health
from images import MIB
from leaks import check_empty_pools, check_one_file_each
from model import Volume
from testbed.machines import Json, has_ended
from trial import Trial, last_words, say

COMMAND_SECONDS = 120
READ_ATTEMPTS = 4
# The kinds of error after which a command has had no effect.
REFUSALS = {"invalid", "not-found", "exists", "conflict", "in-use", "busy", "refused", "no-space"}
WITHOUT_JSON = ("backup", "restore")

Strike = Callable[[RunningCommand], None]


def outcome_of(code: int, reply: str, errors: str) -> tuple[Outcome, str]:
    """Returns the outcome of a command, and the cause of a failure."""
    with contextlib.suppress(ValueError, LookupError, TypeError):
        error = json.loads(reply)["error"]
        return Outcome.REFUSED if error["kind"] in REFUSALS else Outcome.UNKNOWN, f"{error['kind']}: {error['message']}"
    return (Outcome.UNKNOWN, errors) if code else (Outcome.OK, "")


def summary(view: Json) -> str:
    """The initial of each node with a copy, that of the Primary in upper case."""
    nodes = "".join(it["node"][0].upper() if it["node"] == view["primary"] else it["node"][0] for it in view["copies"])
    return f"{view['name']}[{nodes} {view['pool']} {view['size'] >> 10}K {len(view['snapshots'])} snapshots]"


class Rounds:
    def __init__(self, trial: Trial) -> None:
        self.trial = trial
        self.cluster = trial.cluster
        self.dice = trial.dice
        self.clients = Clients(trial)
        self.faults = Faults(trial)
        self.health = Health(trial)
        self.serial = 0

    def play(self) -> None:
        self.health.require_recovery()
        end = time.monotonic() + self.trial.settings.seconds
        while time.monotonic() < end:
            self.trial.round += 1
            say(f"round {self.trial.round}: {' '.join(map(summary, self.trial.views.values()))}")
            self.check(self.play_round())
        for name in self.trial.views:
            output = self.cluster.shimai(NODES[0], f"volume delete {name} --yes")
            if output.code != 0:
                raise Finding(Check.STUCK, f"cannot delete {name}: {output.text}")
        if self.trial.settings.flaw == "leak":
            (self.cluster.pool_directory(NODES[1], "second") / "left").touch()
        check_empty_pools(self.trial)
        self.health.require_recovery()

    def play_round(self) -> str:
        """Returns the fault of the round."""
        dice = self.dice
        volumes = self.trial.model.volumes
        if not volumes:
            self.step(None, "create")
            return "none"
        if self.trial.settings.flaw == "flush":
            for disk in self.cluster.all_disks():
                disk.shared[Field.IGNORES_FLUSHES] = 1
        # The oldest volume gets the longest chains.
        volume = dice.choice(volumes + volumes[:1])
        for _ in range(dice.randint(0, 3)):
            self.step(volume, "snapshot" if len(volume.snapshots) < dice.choice([0, 2, 5]) else None)
        fault = self.trial.pick(faults.WEIGHTS)
        strike = self.prepare(fault, volume)
        # The earlier steps take most snapshots.
        kind = min(self.trial.pick(commands.WEIGHTS), self.trial.pick(commands.WEIGHTS), key=lambda it: it == "snapshot")
        self.step(volume, kind, strike, fault_seconds=0 if fault == "power-all" else 4)
        for _ in range(dice.randint(0, 3)):
            if fault in faults.LASTING or self.faults.repairs and fault != "power-all":
                self.step(volume, fault_seconds=12)
        self.faults.end()
        return fault

    def prepare(self, fault: str, volume: Volume) -> Strike | None:
        """Causes a lasting fault, or returns the function that causes another during a command."""
        self.trial.read_views()
        view = self.trial.views.get(volume.name)
        copies = [copy["node"] for copy in view["copies"]] if view else []
        victim = self.dice.choice(copies * 4 + NODES)
        pool = view["pool"] if view else "default"
        if fault == "full":
            for node in [victim] if self.dice.random() < 0.6 else NODES:
                self.faults.fill(node, pool)
        if fault == "rot" and view:
            self.faults.rot(view)
        return None if fault in ("none", *faults.LASTING) else functools.partial(self.faults.strike, fault, victim, pool)

    def step(
        self, volume: Volume | None, kind: str | None = None, strike: Strike | None = None, fault_seconds: float = COMMAND_SECONDS
    ) -> None:
        """Writes, and runs one command beside clients. The fault ends if the command takes longer than `fault_seconds`."""
        writable = volume if volume and not volume.is_resting else None
        if self.clients.stop(1 if self.trial.struck else 10) and writable:
            self.clients.start_writer(writable, self.dice.choice([0, 1, 2, 4]), 0)
            self.clients.have_ended(12)
        self.trial.read_views()
        drawn = self.draw(volume, kind)
        if not drawn:
            return
        kind, command = drawn
        if kind not in NEED_AN_IDLE_VOLUME and writable and self.clients.have_ended():
            self.clients.start_writer(writable, self.dice.choice([0, 8, 20]), self.dice.choice([0.02, 0.2, 1]))
            if self.dice.random() < 0.5:
                self.clients.start_reader(writable)
        command.record(self.run(kind, command, strike, fault_seconds))

    def draw(self, volume: Volume | None, preferred: str | None) -> tuple[str, Command] | None:
        for _ in range(100):
            kind = preferred or self.trial.pick(commands.WEIGHTS)
            preferred = None
            self.serial += 1
            if kind not in NEED_AN_IDLE_VOLUME or self.clients.have_ended():
                with contextlib.suppress(LookupError):
                    return kind, commands.draw(self.trial, kind, volume, self.serial)
        return None

    def run(self, kind: str, command: Command, strike: Strike | None, fault_seconds: float) -> Outcome:
        node = command.node or self.dice.choice(self.trial.reachable_nodes())
        words = [*self.cluster.inside(node), "shimai", *command.line.split(), *([] if kind in WITHOUT_JSON else ["--json"])]
        began = time.monotonic()
        with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as error_output:
            process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=error_output)
            if strike:
                strike(RunningCommand(kind, process))
            if not fault_seconds or not has_ended(process, fault_seconds if self.faults.repairs else 0):
                self.faults.end()
                if not has_ended(process, COMMAND_SECONDS):
                    raise Finding(Check.HANG, f"{node}: {command.line}")
            reply, errors = (os.pread(file.fileno(), MIB, 0).decode(errors="replace") for file in (output, error_output))
        if "panicked" in errors:
            raise Finding(Check.DIED, errors)
        outcome, cause = outcome_of(process.returncode, reply, errors)
        self.trial.counts["commands"][kind] += 1
        self.trial.counts["outcomes"][outcome.value] += 1
        say(f"  {node}: {command.line} -> {outcome.value} {time.monotonic() - began:.1f}s {last_words(cause, 300)}")
        return outcome

    def check(self, fault: str) -> None:
        trial = self.trial
        self.health.check_daemons()
        self.health.require_recovery()
        if not self.clients.stop(20):
            raise Finding(Check.HANG, "a write does not succeed, although the health is OK")
        if self.clients.wrong_reads:
            raise Finding(Check.DATA, f"during a command, {self.clients.wrong_reads[0]}")
        check_and_remove_mounts(trial)
        self.check_volumes()
        check_backups(trial)
        if any(not instant.must_exist for _, instant in trial.model.awaited_backups):
            # The model now relies on what a failed command has left.
            self.cluster.flush_backups()
        trial.model.awaited_backups = []
        check_one_file_each(trial)
        if fault == "rot":
            # Only a scrub reads the second copy of an index.
            for name, view in trial.views.items():
                self.cluster.shimai(view["primary"], f"verify --wait {name}")
            self.health.require_recovery()
        self.health.check_daemons()

    def check_volumes(self) -> None:
        """An unplanned failover on a busy machine fails a read, and is no finding."""
        for attempt in range(1, READ_ATTEMPTS + 1):
            try:
                return check_volumes(self.trial)
            except OSError as error:
                if attempt == READ_ATTEMPTS:
                    raise Finding(Check.DATA, str(error)) from None
                say(f"  reading again: {error}")
                time.sleep(attempt)
                self.health.require_recovery()
