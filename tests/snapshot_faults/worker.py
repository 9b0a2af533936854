"""The process that builds the cluster and plays the rounds, in namespaces of its own. main.py starts it."""

import dataclasses
import json
import random
import shutil
from pathlib import Path

from checks import Finding
from cluster import POOLS, Cluster
from disks import Field
from rounds import Rounds
from testbed import namespaces
from testbed.errors import NotSetUp
from testbed.machines import Json
from trial import Settings, Trial

STATE_COMMANDS = ["status", "volume list --json", "snapshot list", "operation list", "timeline -1", "why"]


@dataclasses.dataclass(frozen=True)
class Job:
    seed: int


@dataclasses.dataclass
class Result:
    rounds: int = 0
    finding: str | None = None
    not_set_up: str | None = None
    counts: Json = None


class Worker:
    def __init__(self, work: Path, settings: Settings) -> None:
        self.work = work
        self.settings = settings
        self.cluster: Cluster | None = None

    def run(self, job: Job) -> Result:
        dice = random.Random(job.seed)
        try:
            self.cluster = Cluster(self.work / "c", dice)
            trial = Trial(self.cluster, self.settings, dice)
        except NotSetUp as error:
            return Result(not_set_up=str(error))
        result = Result()
        try:
            self.cluster.build()
            Rounds(trial).play()
        except Finding as finding:
            result.finding = str(finding)
        except NotSetUp as error:
            result.not_set_up = str(error)
        lost_blocks = sum(disk.shared[Field.LOST_BLOCKS] for disk in self.cluster.all_disks())
        result.rounds = trial.round
        result.counts = {"blocks lost in caches": lost_blocks, "files at boots": dict(self.cluster.unfinished)}
        result.counts.update((group, dict(counter)) for group, counter in trial.counts.items())
        self.save_logs(trial, has_failed=bool(result.finding or result.not_set_up))
        return result

    def save_logs(self, trial: Trial, has_failed: bool) -> None:
        cluster = trial.cluster
        for log in cluster.work.glob("*.log"):
            shutil.copy(log, self.settings.logs)
        if not has_failed:
            return
        with Path(self.settings.logs, "state.txt").open("w") as file:
            for node in cluster.running()[:1]:
                for line in STATE_COMMANDS + [f"why {name}" for name in trial.views]:
                    file.write(f"### {node}: {line}\n{cluster.shimai(node, line, 10).text}")
            for node in cluster.powered:
                file.write(f"### {node}: pools\n")
                file.writelines(f"{pool}/{path.name}\n" for pool in POOLS for path in cluster.pool_files(node, pool))

    def close(self) -> None:
        if self.cluster:
            self.cluster.close()


def main() -> None:
    work, settings = namespaces.enter()
    worker = Worker(work, Settings(**settings))
    namespaces.serve(lambda job: json.dumps(dataclasses.asdict(worker.run(Job(**job)))), worker.close)


if __name__ == "__main__":
    main()
