"""Checks the daemons' logs, and waits until the cluster is healthy, with its advice if necessary."""

import re

from checks import Check, Finding
from cluster import NODES
from trial import Trial, last_words, say

# The seconds after a fault without the advice of the health, and with it.
UNAIDED_SECONDS = 40
AIDED_SECONDS = 40
ADVICE_ROUNDS = 3
# The troubles that only a command ends.
NEEDS_AN_OPERATOR = "healed|disk-errors|its data is incomplete|command that|is restoring"


class Health:
    def __init__(self, trial: Trial) -> None:
        self.trial = trial
        self.cluster = trial.cluster
        self.checked_log_bytes = dict.fromkeys(NODES, 0)

    def check_daemons(self) -> None:
        for node in NODES:
            with self.cluster.log(node).open(errors="replace") as log:
                log.seek(self.checked_log_bytes[node])
                text = log.read()
                self.checked_log_bytes[node] = log.tell()
            if panic := re.search(r".*panicked at.*\n.*", text):
                raise Finding(Check.DIED, f"{node}: {panic[0]}")
            for report in re.findall(r".*(?:damaged blocks of .* in the snapshot|snapshot \S+ of \S+ lost on).*", text):
                self.trial.counts["healing"]["reports"] += 1
                if not self.trial.has_caused_rot:
                    raise Finding(Check.DAMAGE, f"{node}: {report}")
            if node not in self.cluster.running():
                raise Finding(Check.DIED, f"the daemon of {node} has exited")

    def troubles(self) -> list[str]:
        """What keeps the cluster from being healthy and idle. It also reads the views of the volumes."""
        node = NODES[self.trial.round % len(NODES)]
        volumes = self.cluster.query(node, "volumes")
        operations = self.cluster.query(node, "operations")
        if not volumes or not operations or volumes.get("is-stale"):
            return [f"{node} has no current list"]
        self.trial.views = {view["name"]: view for view in volumes["items"]}
        found = []
        for name, view in self.trial.views.items():
            if view["state"] != "ready":
                found.append(f"{name} is {view['state']}")
            for snapshot in view["snapshots"]:
                if not snapshot["is-ready"] or snapshot.get("copying-to") or snapshot.get("missing-on"):
                    found.append(f"{name}@{snapshot['name']} is unfinished")
        found += [f"{it['command']} {it.get('volume')} runs" for it in operations["items"] if it["state"] == "running"]
        health = self.cluster.query(node, "health")
        found += [f"{it['code']} {it['subject']}: {it['fact']}" for it in health.get("warnings", [])]
        return found or ([] if health.get("status") == "ok" else ["the health is not OK"])

    def require_recovery(self) -> None:
        def is_well() -> bool:
            return not self.troubles()

        def awaits_operator() -> bool:
            return all(re.search(NEEDS_AN_OPERATOR, trouble) for trouble in self.troubles())

        if self.cluster.until(awaits_operator, UNAIDED_SECONDS, 0.4) and self.cluster.until(is_well, 3, 0.5):
            return
        say(f"  not well by itself: {self.troubles()}")
        for _ in range(ADVICE_ROUNDS):
            self.follow_advice()
            if self.cluster.until(is_well, AIDED_SECONDS / ADVICE_ROUNDS, 0.5):
                return
        raise Finding(Check.STUCK, str(self.troubles()))

    def follow_advice(self) -> None:
        """Runs each advised command that changes something."""
        warnings = self.cluster.query(NODES[0], "health").get("warnings", [])
        for advice in dict.fromkeys(warning["command"] for warning in warnings if not warning.get("follows")):
            line = re.split(r"\s{2,}", advice)[0]
            if not line.startswith("shimai ") or re.search(r" (show|list|why|status|wait-sync)\b", line):
                continue
            line = line.removeprefix("shimai ")
            if line.startswith(("restore", "snapshot rollback")) and "--yes" not in line:
                line += " --yes"
            place = re.search(rf"\(on ({'|'.join(NODES)})\b", advice)
            output = self.cluster.shimai(place[1] if place else NODES[0], line)
            words = line.split()
            self.trial.counts["advice"][" ".join(words[:2] if words[0] in ("volume", "snapshot", "resource") else words[:1])] += 1
            say(f"  ADVISED {advice} -> {output.code} {last_words(output.text, 200)}")
