"""Observes a cluster as a set of facts, which are short lines of text. `--verbose` prints how they change.

    service NODE                 mounted DIRECTORY NODE        address IP NODE            daemon NODE
    replica NODE VOLUME ROLE DISK PEER:CONNECTION...           health STATUS              warning CODE SUBJECT
    member NODE voter|listener STATE                           pool NAME NODE             operation COMMAND
    volume NAME size=N mount=DIRECTORY vip=IP minimum=N        primary VOLUME NODE        attachment VOLUME NODE
    copy VOLUME NODE in-sync|behind|diskless                   option VOLUME KEY=VALUE    snapshot VOLUME@NAME NODES
    schedule VOLUME JOB          export VOLUME CLIENT          reader VOLUME NODE         config COMMAND
    device works|fails|differs   volume-pool VOLUME POOL

The service, the mounts, the addresses and the device are read from the machines, and not from the daemons.
"""

import dataclasses
import json
import re
import time
from collections.abc import Callable, Iterator

from testbed.machines import NETWORK, Json, Machines

Facts = frozenset[str]

VIRTUAL_IP = f"{NETWORK}.100"
# The start of the first block of the volume `disk`.
DEVICE_MARK = "flushed before the first cell"

# All times are seconds.
POLL_INTERVAL = 0.15
SETTLE_LIMIT = 20.0
# For how long the facts must stay the same. The first time is longer than the interval of the service's monitor.
QUIET_AFTER_COMMAND = 1.2
QUIET_WHILE_BUSY = 5.0
QUIET_IF_EXPECTED = 0.3
# A service that has flushed no record for this time does not count as running.
RECORD_AGE_MAX = 1.5


def has(facts: Facts, pattern: str) -> bool:
    """Whether a fact starts with words that match a regular expression."""
    expression = re.compile(rf"(?:{pattern})(?!\w)")
    return any(expression.match(fact) for fact in facts)


def difference(before: Facts, after: Facts) -> str:
    changes = [f"-{fact}" for fact in before - after] + [f"+{fact}" for fact in after - before]
    return "; ".join(sorted(changes, key=lambda change: change[1:]))


def serving_node(facts: Facts) -> str | None:
    """The node that has the service, its mount and its address."""
    for node in "abcd":
        if {f"service {node}", f"mounted /srv/data {node}", f"address {VIRTUAL_IP} {node}"} <= facts:
            return node
    return None


def is_healthy(facts: Facts) -> bool:
    return bool(serving_node(facts)) and "health ok" in facts and not has(facts, "device (fails|differs)|operation")


def without_device(facts: Facts) -> Facts:
    return frozenset(fact for fact in facts if not fact.startswith("device "))


@dataclasses.dataclass(frozen=True)
class Record:
    """A record that the service has flushed."""

    at: float
    node: str
    # Differs for each start of the service.
    run: str
    # The line in the ledger on the volume.
    token: str
    # Whether the service wrote it to the node's own disk.
    is_bare: bool


class Observer:
    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.records: list[Record] = []
        self.journal_offset = 0
        # These two are those of the last observation.
        self.warnings: list[Json] = []
        self.is_busy = False

    def facts(self) -> Facts:
        return self.with_device(self.quick_facts())

    def quick_facts(self) -> Facts:
        """All facts but that of the device, which alone needs a process."""
        self.machines.note_loop_devices()
        reports = self.reports()
        facts = {*self.machine_facts()}
        for node, report in reports.items():
            facts.update(daemon_facts(node, report))
        facts.update(self.cluster_facts(best_member(reports)))
        result = frozenset(facts)
        is_moving = any(report["cluster"]["work"]["doing"] for report in reports.values() if report.get("cluster"))
        is_catching_up = has(result, "warning (resync|copy-behind)") and not has(result, "option data .*c-max-rate")
        is_working = has(result, "operation|warning (service-starting|slow-action|health-unknown)")
        self.is_busy = is_moving or is_catching_up or is_working
        return result

    def with_device(self, facts: Facts) -> Facts:
        read = ["dd", "if=/dev/shimai/disk", "bs=4096", "count=1", "iflag=direct", "status=none"]
        for node in list(self.machines.powered):
            if f"attachment disk {node}" in facts:
                output = self.machines.run(node, read, 4)
                content = "works" if output.text.startswith(DEVICE_MARK) else "differs"
                facts |= {f"device {content if output.code == 0 else 'fails'}"}
        return facts

    def settle(
        self,
        limit: float = SETTLE_LIMIT,
        quiet: float = QUIET_AFTER_COMMAND,
        is_expected: Callable[[Facts], bool] = lambda _: False,
    ) -> Facts:
        """Waits until the facts have stayed the same for `quiet` seconds, and returns them.

        The time is longer while the cluster has work left, and shorter for the facts that the caller expects.
        """
        since = time.monotonic()
        last = self.quick_facts()

        def is_quiet() -> bool:
            nonlocal last, since
            facts = self.quick_facts()
            if facts != last:
                last = facts
                since = time.monotonic()
            if self.is_busy:
                needed = QUIET_WHILE_BUSY
            else:
                needed = min(quiet, QUIET_IF_EXPECTED) if is_expected(facts) else quiet
            # A service that has just stalled is still among the facts.
            is_service_known = not has(facts, "service") or self.records[-1].at > since
            return time.monotonic() - since >= needed and is_service_known

        time.sleep(POLL_INTERVAL)
        self.machines.until(is_quiet, limit, POLL_INTERVAL)
        return self.with_device(last)

    def settle_at(self, expected: Facts, limit: float) -> bool:
        """Whether the cluster settles with exactly these facts."""
        return self.settle(limit, is_expected=without_device(expected).__eq__) == expected

    def wait_for(self, condition: Callable[[Facts], object], seconds: float) -> bool:
        """Waits for a condition on the facts without the device."""
        return self.machines.until(lambda: condition(self.quick_facts()), seconds, POLL_INTERVAL)

    def journal(self) -> list[Record]:
        with (self.machines.work / "journal").open("rb") as file:
            file.seek(self.journal_offset)
            for line in file:
                self.journal_offset += len(line)
                at, node, run, number, place = line.decode().split()
                self.records.append(Record(float(at), node, run, f"{run}-{number}", place == "bare"))
        return self.records

    def service_run(self) -> str:
        return self.journal()[-1].run

    def member(self) -> str:
        """The node to ask about the cluster."""
        reports = self.reports()
        return best_member(reports) or next(iter(reports), "a")

    def revision(self) -> str:
        """The number of the configuration's last revision."""
        reports = self.reports()
        member = best_member(reports)
        return str(reports[member]["cluster"]["revision"]) if member else "unknown"

    def reports(self) -> dict[str, Json]:
        # With a resource, the daemon leaves out the cluster's warnings, for which it would ask all members.
        request = {"verb": "report", "resource": "all"}
        return {node: json.loads("".join(self.machines.ask(node, request) or "{}")) for node in self.machines.running()}

    def machine_facts(self) -> Iterator[str]:
        machines = self.machines
        writers = {record.node for record in self.journal()[-20:] if record.at > time.monotonic() - RECORD_AGE_MAX}
        for node in machines.powered:
            pid = machines.read_proc(node, "root/run/server.pid").strip()
            if node in writers and "writer" in machines.read_proc(node, f"root/proc/{pid}/cmdline"):
                yield f"service {node}"
            for directory in re.findall(r"^\S+ (/srv/\S+)", machines.read_proc(node, "mounts"), re.M):
                yield f"mounted {directory} {node}"
            routes = machines.read_proc(node, "net/fib_trie")
            for address in re.findall(rf"-- ({re.escape(NETWORK)}\.1\d\d)\n\s+/32 host LOCAL", routes):
                yield f"address {address} {node}"

    def cluster_facts(self, member: str | None) -> Iterator[str]:
        machines = self.machines
        if not member:
            self.warnings = []
            yield "health unknown"
            return
        # The HTTP port repeats the health for a second. A report on the admin socket, as for `shimai top`, renews it.
        machines.ask(member, {"verb": "report"})
        health = machines.get(member, "/v1/health")
        self.warnings = health.get("warnings", [])
        yield f"health {health.get('status', 'unknown')}"
        for warning in self.warnings:
            yield f"warning {warning['code']} {warning['subject']}"
        for operation in machines.get(member, "/v1/operations").get("items", []):
            if operation["state"] == "running":
                yield f"operation {operation['command']}"
        for node in machines.get(member, "/v1/nodes").get("items", []):
            yield f"member {node['name']} {'voter' if node['is-voter'] else 'listener'} {node['storage']}"
        storage = machines.get(member, "/v1/watch")
        for pool in storage.get("pools", []):
            yield f"pool {pool['name']} {pool['node']}"
        for volume in storage.get("volumes", []):
            yield from volume_facts(volume)
        parts = machines.ask(member, {"verb": "cluster", "options": {"words": ["config", "show"]}})
        for line in "\n".join(["unknown"] if parts is None else parts).splitlines():
            if line and not line.startswith("#"):
                yield f"config {line.removeprefix('shimai ').replace(str(machines.work), 'WORK')}"


def best_member(reports: dict[str, Json]) -> str | None:
    """The last node that has quorum, or else the last that is a member. Rows rarely stop the last node."""
    members = [node for node in reversed(reports) if reports[node].get("cluster")]
    with_quorum = [node for node in members if reports[node]["cluster"]["has_quorum"]]
    return next(iter(with_quorum + members), None)


def daemon_facts(node: str, report: Json) -> Iterator[str]:
    yield f"daemon {node}"
    for resource in report.get("resources", []):
        status = resource["status"]
        peers = [peer for peer in status["peers"] if peer["connection"] in ("Connected", "StandAlone")]
        links = sorted(f"{peer['name']}:{peer['connection']}" for peer in peers)
        yield " ".join(["replica", node, status["name"], status["role"], status["volumes"][0]["disk"], *links])


def volume_facts(volume: Json) -> Iterator[str]:
    name = volume["name"]
    yield f"volume {name} size={volume['size']} mount={volume['mount']} vip={volume['vip']} minimum={volume.get('minimum')}"
    yield f"volume-pool {name} {volume['pool']}"
    if volume["primary"]:
        yield f"primary {name} {volume['primary']}"
    if volume.get("attachment"):
        yield f"attachment {name} {volume['attachment']['node']}"
    for copy in volume["copies"]:
        yield f"copy {name} {copy['node']} {'in-sync' if copy['is-in-sync'] else 'behind'}"
    for host in volume.get("diskless-hosts", []):
        yield f"copy {name} {host['node']} diskless"
    for key, value in volume["options"].items():
        if "secret" not in key:
            yield f"option {name} {key}={value}"
    for snapshot in volume["snapshots"]:
        if "auto" not in snapshot["name"]:
            yield f"snapshot {name}@{snapshot['name']} {','.join(snapshot['nodes'])}"
    for schedule in volume["schedules"]:
        yield f"schedule {name} {schedule['job']}"
    for export in volume.get("exports", []):
        yield f"export {name} {export['client']}"
    for reader in volume.get("readers", []):
        yield f"reader {name} {reader['node']}"
