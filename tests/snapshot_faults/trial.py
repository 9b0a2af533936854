"""The state of a run that its commands, faults and checks share."""

import collections
import dataclasses
import random
import sys
import time

from cluster import NODES, Cluster
from images import Template
from model import Model
from testbed.machines import Json


@dataclasses.dataclass(frozen=True)
class Settings:
    """The options of main.py."""

    programs: str
    logs: str
    seconds: float
    only: list[str]
    without: list[str]
    flaw: str | None


def say(what: str) -> None:
    # The standard output is for the result.
    print(time.strftime("%H:%M:%S", time.gmtime()), what, file=sys.stderr, flush=True)


def last_words(text: str, length: int) -> str:
    return " ".join(text.split())[-length:]


class Trial:
    def __init__(self, cluster: Cluster, settings: Settings, dice: random.Random) -> None:
        self.cluster = cluster
        self.settings = settings
        self.dice = dice
        self.template = Template(cluster.work, dice)
        self.model = Model()
        self.round = 0
        # What the management API has last said about each volume.
        self.views: dict[str, Json] = {}
        # The nodes that are down or cut off.
        self.struck: set[str] = set()
        self.counts: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)

    @property
    def has_caused_rot(self) -> bool:
        return "rot" in self.counts["faults"]

    def pick(self, weights: dict[str, int]) -> str:
        """Draws a command or a fault that the options allow."""
        names = [name for name in weights if name not in self.settings.without]
        names = [name for name in names if name in self.settings.only] or names
        return self.dice.choices(names, [weights[name] for name in names])[0]

    def reachable_nodes(self) -> list[str]:
        return [node for node in NODES if node not in self.struck] or NODES

    def read_views(self) -> None:
        if listed := self.cluster.query(self.reachable_nodes()[0], "volumes"):
            self.views = {view["name"]: view for view in listed["items"]}
