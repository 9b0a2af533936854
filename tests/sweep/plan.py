"""Derives the points from the recordings, and chooses those that meet a goal.

A choice is a function of the results so far: it names the points that count, of which those without a result still have to run.
So a resumed run makes the same choice, and a point that is not reached is replaced by another.
"""

import collections
import dataclasses
from collections.abc import Mapping

from operations import OPERATIONS
from points import Call, Mode, Point, Role
from results import Result
from testbed.runs import shuffled

RECORDINGS = 2
ATTEMPTS_PER_PAIR = 3
PAIR_MODES = (Mode.ONCE, Mode.SHORTAGE)
# The calls that change something which outlasts the daemon. Each is a crash point.
STEPS = set(
    "rename unlink rmdir link symlink fsync truncate fallocate pwrite-sync run freeze thaw umount chattr".split()
)


@dataclasses.dataclass(frozen=True)
class Occurrence:
    """A call in one operation."""

    operation: str
    call: Call
    # Whether each recording has the call on a node of this role.
    is_steady: bool
    # Whether each recording has the call on some node.
    is_always_made: bool
    # Whether the function alone selects the pair: no function that it calls has the same site.
    is_named_by_function: bool

    def point(self, mode: Mode) -> Point:
        call = self.call
        return Point(self.operation, Role(call.role), mode, call.site, call.function, call.stack_hash)

    def on_any_node(self, mode: Mode) -> Point:
        """The point for the first node that makes the call, from any stack if possible. It is reached more often."""
        stack_hash = "" if self.is_named_by_function else self.call.stack_hash
        return dataclasses.replace(self.point(mode), role=Role.ANY, stack_hash=stack_hash)


def recordings_of(operation: str) -> list[str]:
    return [Point(operation, Role.ANY, Mode.RECORD, ordinal=number).name for number in range(1, RECORDINGS + 1)]


def find_occurrences(operations: list[str], results: Mapping[str, Result]) -> list[Occurrence]:
    """The recorded calls. Those of the idle cluster are left out of the other operations."""
    occurrences = []
    idle: set[tuple[str, str]] = set()
    for operation in sorted(operations, key=lambda it: it != "idle"):
        runs = [results[name].calls for name in recordings_of(operation) if name in results]
        calls = {(call.role, call.site, call.stack_hash): call for run in runs for call in run}
        by_role = [{(call.role, call.site, call.stack_hash) for call in run} for run in runs]
        by_stack = [{key[1:] for key in run} for run in by_role]
        outer = {(call.site, it) for call in calls.values() for it in call.functions if it != call.function}
        for key, call in calls.items():
            if key[1:] not in idle:
                is_steady = all(key in run for run in by_role)
                is_always_made = all(key[1:] in run for run in by_stack)
                is_named = bool(call.function) and (call.site, call.function) not in outer
                occurrences.append(Occurrence(operation, call, is_steady, is_always_made, is_named))
        if operation == "idle":
            idle = {key[1:] for key in calls}
    return occurrences


def list_attempts(occurrences: list[Occurrence], mode: Mode) -> list[str]:
    """The points that could fail one pair, best first: in two operations, and then from one exact stack."""
    best = occurrences[0]
    others = [it for it in occurrences if it.operation != best.operation]
    points = [it.on_any_node(mode) for it in [best, *others[:1]]]
    points += [dataclasses.replace(it.point(mode), role=Role.ANY) for it in occurrences[:ATTEMPTS_PER_PAIR]]
    return list(dict.fromkeys(point.name for point in points))[:ATTEMPTS_PER_PAIR]


def list_points(occurrences: list[Occurrence], left_out: set[str]) -> list[str]:
    """Each stack fails on each role in the first operation that has it, and each step is a crash point of every operation."""
    points: list[str] = []
    seen = set()
    for it in occurrences:
        if not it.is_steady or it.call.role not in OPERATIONS[it.operation].roles:
            continue
        call = it.call.name
        key = (it.call.role, it.call.site, it.call.stack_hash)
        modes = [Mode.KILL] if call in STEPS else []
        if key not in seen:
            modes += [*PAIR_MODES, Mode.HANG] if call == "run" else PAIR_MODES
        seen.add(key)
        points += [it.point(mode).name for mode in modes if it.on_any_node(mode).name not in left_out]
    return points


class Plan:
    def __init__(self, operations: list[str], results: Mapping[str, Result], seed: int) -> None:
        occurrences = find_occurrences(operations, results)
        recordings = {name: [results[it] for it in recordings_of(name) if it in results] for name in operations}
        seconds = {name: min((it.seconds for it in runs), default=0) for name, runs in recordings.items()}
        # A point of the idle cluster ends with its fault, and so is much shorter than the recording.
        seconds["idle"] = 0
        by_pair = collections.defaultdict(list)
        for it in sorted(occurrences, key=lambda it: (not it.is_always_made, seconds[it.operation], -it.call.count)):
            by_pair[it.call.pair].append(it)
        self.pairs = shuffled(by_pair, seed)
        self.attempts = {(pair, mode): list_attempts(by_pair[pair], mode) for pair in self.pairs for mode in PAIR_MODES}
        for_pairs = {names[0] for names in self.attempts.values()}
        # The points that no pair needs, in random order.
        self.further = shuffled(list_points(occurrences, for_pairs), seed)

    def choose_for_pairs(self, results: Mapping[str, Result]) -> list[str]:
        chosen = []
        for (pair, _), names in self.attempts.items():
            for name in names:
                chosen.append(name)
                if name not in results or has_failed(results[name], pair):
                    break
        return chosen

    def unfailed_pairs(self, results: Mapping[str, Result]) -> list[tuple[str, Mode]]:
        return [
            (pair, mode)
            for (pair, mode), names in self.attempts.items()
            if not any(name in results and has_failed(results[name], pair) for name in names)
        ]

    def choose_at_random(self, count: int, results: Mapping[str, Result]) -> list[str]:
        chosen = []
        for name in self.further:
            if count == 0:
                break
            chosen.append(name)
            if name not in results or results[name].first_failed_call:
                count -= 1
        return chosen


def has_failed(result: Result, pair: str) -> bool:
    call = result.first_failed_call
    return call is not None and call.pair == pair
