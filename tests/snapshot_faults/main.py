#!/usr/bin/python3 -B
"""Runs random snapshots, backups and moves on four members, with power cuts and other faults, and compares all data with a model.

The run ends at its first finding. The seed fixes the random choices, but not the timing, so a repetition can differ.

  main.py --seed 7 --seconds 300                     five minutes
  main.py --only snapshot,snapshot-delete,power      only these commands and faults
  main.py --flaw flush --only power-all              a run that must end with a finding

The exit code is 1 after a finding, and 2 if the run cannot begin or continue.
"""

import argparse
import json
import shutil
from pathlib import Path

import commands
import faults
from testbed.errors import NotSetUp
from testbed.machines import TOOLS, check_host
from testbed.runs import REPOSITORY, exit_after, find_programs, print_test_result
from testbed.workers import Workers
from trial import Settings
from worker import Job, Result

WORKER = Path(__file__).with_name("worker.py")
KINDS = [*commands.WEIGHTS, *faults.WEIGHTS]


def parse_kinds(text: str) -> list[str]:
    if unknown := set(text.split(",")) - set(KINDS):
        raise argparse.ArgumentTypeError(f"{', '.join(sorted(unknown))} is no command and no fault")
    return text.split(",")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--programs", type=Path, help="the directory of shimai and shimaid; by default they are found on PATH")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--seconds", type=float, default=1800, help="the time after which no round begins (default: 1800)")
    parser.add_argument("--only", type=parse_kinds, default=[], help=f"some of {', '.join(KINDS)}")
    parser.add_argument("--without", type=parse_kinds, default=[], help="some of the same")
    parser.add_argument(
        "--flaw",
        choices=["flush", "rollback", "leak"],
        help="tests the checks: the disks ignore flushes, a rollback does nothing, or a file stays in a pool",
    )
    return parser.parse_args()


def main(options: argparse.Namespace) -> int:
    programs = find_programs(options.programs)
    check_host(TOOLS | {"qemu-img": "qemu-utils"})
    logs = REPOSITORY / "target/snapshot-faults" / str(options.seed)
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    print(f"The seed is {options.seed}. The logs will be in {logs}.", flush=True)
    settings = Settings(str(programs), str(logs), options.seconds, options.only, options.without, options.flaw)
    jobs = iter([Job(options.seed)])
    with Workers[Job](WORKER, settings, 1) as workers:
        [(_, line)] = workers.run(lambda: next(jobs, None))
    result = Result(**json.loads(line))
    print(json.dumps(result.counts))
    if result.not_set_up:
        raise NotSetUp(result.not_set_up)
    if result.finding:
        print(f"WRONG in round {result.rounds}: {result.finding}")
    failed = int(result.finding is not None)
    return print_test_result(max(0, result.rounds - failed), failed)


if __name__ == "__main__":
    exit_after(lambda: main(parse_arguments()))
