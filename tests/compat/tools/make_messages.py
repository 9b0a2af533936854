"""make_messages.py RUSTDOC_DIRECTORY RELEASE_SRC DIRECTORY: writes sample messages, one JSON value a line.

The samples of a type contain every field and every enum variant that can occur in it. They are derived from the
release's type definitions and serde attributes. To validate them, run the compat tests in a checkout of the release.
"""

import itertools
import json
import pathlib
import re
import sys

from rustdoc_json import Crate, kind_of

# File name, and the type as (a part of the module path, name).
MESSAGES = {
    "control/agent-query": ("tools::invocation", "Query"),
    "control/agent-reply": ("agent_tools", "ToolReply"),
    "control/agent-request": ("agent_tools", "ToolRequest"),
    "control/api-call": ("shimai_api::socket", "Call"),
    "control/api-message": ("shimai_api::socket", "Message"),
    "control/backup-registrations": ("shimai_backup::requests", "Registrations"),
    "control/backup-request": ("shimai_backup::requests", "DaemonRequest"),
    "control/backup-step": ("backup_record", "Step"),
    "control/backup-step-reply": ("backup_record", "StepReply"),
    "control/checkpoint": ("checkpoint", "CheckpointStatus"),
    "control/checksum-status": ("control::checksums", "ChecksumStatus"),
    "control/device-reply": ("agents::front_end", "DeviceReply"),
    "control/device-request": ("agents::front_end", "DeviceRequest"),
    "control/import-destination": ("shimai_backup::import", "Destination"),
    "control/overview": ("report::overview", "Overview"),
    "control/relay-reply": ("shimai_backup::requests", "RelayReply"),
    "control/report": ("shimai_watch", "Report"),
    "control/request": ("control::message", "Request"),
    "control/response": ("control::message", "Response"),
    "control/restore-progress": ("shimai_backup::requests", "RestoreProgress"),
    "control/split-brain": ("split_brain", "SplitBrainReport"),
    "members/append": ("consensus::network", "Append"),
    "members/application": ("manager::joining", "JoinRequest"),
    "members/attachment-request": ("forwarding_gate", "OpenRequest"),
    "members/catalog-error": ("catalog::error", "CatalogError"),
    "members/comeback": ("manager::joining", "RejoinRequest"),
    "members/copy-entry": ("grants::copies", "CopyEntry"),
    "members/copy-status": ("control::copies", "CopyStatus"),
    "members/declined": ("controller::event", "DeclinedStep"),
    "members/demand": ("cluster::execution", "NodeRequest"),
    "members/disk-description": ("catalog::description", "DiskDescription"),
    "members/entry": ("cluster::state", "Entry"),
    "members/force": ("controller::event", "ForceRequest"),
    "members/grant-change": ("catalog::transaction", "GrantChange"),
    "members/grants": ("", "GrantLedger"),
    "members/hello": ("transport::handshake", "Hello"),
    "members/in-flight": ("execution::in_flight", "InFlight"),
    "members/join-step-reply": ("joining::intent", "StepReply"),
    "members/log-change": ("store::journal", "LogChange"),
    "members/log-position": ("consensus::verification", "LogPosition"),
    "members/new-addresses": ("consensus::addresses", "NewAddresses"),
    "members/pool-usage": ("catalog::types", "PoolUsage"),
    "members/propose-error": ("consensus::proposals", "ProposeError"),
    "members/refusal": ("cluster::state", "Refusal"),
    "members/rejection": ("transport::handshake", "Rejection"),
    "members/renewal": ("grants::lease", "Renewal"),
    "members/renewal-answer": ("grants::lease", "RenewalReply"),
    "members/rollout-prepared": ("resources::rollout", "Prepared"),
    "members/rollout-question": ("resources::rollout", "PhaseRequest"),
    "members/state": ("cluster::state", "ClusterState"),
    "members/storage-report": ("storage", "StorageReport"),
    "members/survey-description": ("commands::catalogue", "Description"),
    "members/survey-question": ("node_queries", "MachineQuery"),
    "members/transaction": ("catalog::transaction", "Transaction"),
    "members/volume-definition": ("scheduler::volume_definitions", "VolumeDefinition"),
    "members/welcome": ("manager::joining", "JoinReply"),
    "members/work": ("controller::event", "LeaderActivity"),
}

# openraft's types are not in the release's description.
VOTE = {"leader_id": {"term": 3, "node_id": 1}, "committed": True}
LOG_ID = {"leader_id": {"term": 2, "node_id": 4}, "index": 7}
MEMBERSHIP = {"configs": [[1, 2]], "nodes": {"1": {}, "2": {}}}
PAYLOADS = ["Blank", {"Normal": {"Leave": {"node": "alpha"}}}, {"Membership": MEMBERSHIP}]
ENTRIES = [{"log_id": LOG_ID, "payload": payload} for payload in PAYLOADS]
SNAPSHOT = {"last_log_id": LOG_ID, "last_membership": {"log_id": LOG_ID, "membership": MEMBERSHIP}, "snapshot_id": "7"}
RAFT_MESSAGES = {
    "members/vote": [{"vote": VOTE, "last_log_id": LOG_ID}],
    "members/vote-answer": [{"vote": VOTE, "vote_granted": True, "last_log_id": LOG_ID}],
    "members/append-answer": ["Success", {"PartialSuccess": LOG_ID}, "Conflict", {"HigherVote": VOTE}],
    "members/snapshot": [{"vote": VOTE, "meta": SNAPSHOT, "offset": 5, "data": [], "done": True}],
    "members/snapshot-answer": [{"vote": VOTE}],
}
FOREIGN = {
    "Vote": [VOTE],
    "LogId": [LOG_ID],
    "Entry": ENTRIES,
    "AppendEntriesRequest": [{"vote": VOTE, "prev_log_id": LOG_ID, "entries": ENTRIES, "leader_commit": LOG_ID}],
    "Duration": [{"secs": 3, "nanos": 500}],
    "SocketAddr": ["192.0.2.1:7780"],
    "IpAddr": ["192.0.2.1"],
    "PathBuf": ["/a/path"],
}

# Types that are written as their names, and the file of the release whose table has those names.
NAMED = {"Verb": "control/message.rs", "Role": "model/state.rs", "DiskState": "model/state.rs",
         "ConnectionState": "model/state.rs"}


def serde_attribute(item, name):
    """The attribute's value, "" if it has none, or None if it is absent."""
    for text in re.findall(r"serde\((.*?)\)\]", json.dumps(item["attrs"]).replace('\\"', '"').replace("\\n", " ")):
        if match := re.search(rf'\b{name}\b(?: = "(.*?)")?', text):
            return match[1] or ""
    return None


def renamed(item, rule):
    words = [word.lower() for word in re.findall(r"[A-Z]?[a-z0-9]+|[A-Z]", item["name"])]
    separator = {"kebab-case": "-", "snake_case": "_", "lowercase": "", None: None}[rule]
    return serde_attribute(item, "rename") or (item["name"] if separator is None else separator.join(words))


def is_skipped(field, value):
    condition = serde_attribute(field, "skip_serializing_if")
    if condition == "is_default" and isinstance(value, dict):
        return not any(value.values())
    return condition is not None and not value


def entries(field, rule, value):
    return {renamed(field, rule): value} if serde_attribute(field, "flatten") is None else value


def shortest(samples):
    return min(samples, key=lambda sample: len(json.dumps(sample)))


def side_by_side(columns):
    """Rows in which each value of each column occurs. A short column repeats its shortest value."""
    count = max(map(len, columns), default=1) if all(columns) else 0
    return [[column[row] if row < len(column) else shortest(column) for column in columns] for row in range(count)]


class Sampler:
    """Makes the samples of one message. A type gives all its samples where it first occurs, and one after that."""

    def __init__(self, crate, source):
        self.crate, self.source = crate, source
        self.covered = {}
        # The argument of the generic type that is being sampled.
        self.argument = None
        # Neighbouring numbers differ, so that fields which have changed places are noticed.
        self.numbers = itertools.cycle(range(1, 100))

    def of_type(self, tagged, hint):
        kind, inner = kind_of(tagged)
        match kind:
            case "primitive" if inner == "bool":
                return [True, False]
            case "primitive" if inner == "char":
                return ["C"]
            case "primitive":
                return [next(self.numbers) + (0.5 if inner.startswith("f") else 0)]
            case "tuple":
                return side_by_side([self.of_type(part, hint) for part in inner]) if inner else [None]
            case "array":
                return side_by_side([self.of_type(inner["type"], hint) for _ in range(int(inner["len"]))])
            case "generic":
                return self.of_type(self.argument, hint)
            case "resolved_path" if self.crate.is_local(inner["id"]):
                if inner["args"] and (arguments := inner["args"]["angle_bracketed"]["args"]):
                    self.argument = arguments[0]["type"]
                    self.covered.pop(inner["id"], None)
                return self.of_item(self.crate.items[inner["id"]])
            case "resolved_path":
                arguments = [it["type"] for it in inner["args"]["angle_bracketed"]["args"]] if inner["args"] else []
                return self.of_foreign(self.crate.defined_at(inner["id"]).rsplit("::")[-1], arguments, hint)
        raise ValueError(f"cannot make a sample of {tagged}")

    def of_foreign(self, name, arguments, hint):
        if name in FOREIGN or name == "String":
            return FOREIGN.get(name, [hint])
        values = self.of_type(arguments[-1], hint)
        match name:
            case "Box" | "Arc":
                return values
            case "Option":
                return [*values, None]
            case "Vec" | "VecDeque":
                return [values, []]
            case "BTreeSet":
                return [*([value] for value in values), []]
            case "BTreeMap":
                pairs = side_by_side([self.of_type(arguments[0], "key"), values])
                return [*({str(key): value} for key, value in pairs), {}]
            case "Result":
                return [{"Ok": it} for it in self.of_type(arguments[0], hint)] + [{"Err": it} for it in values]
        raise ValueError(f"cannot make a sample of {name}")

    def of_item(self, item):
        if item["id"] in self.covered:
            return [shortest(self.covered[item["id"]])] if self.covered[item["id"]] else []
        (kind, inner), rule = kind_of(item["inner"]), serde_attribute(item, "rename_all")
        module = self.crate.defined_at(item["id"])
        if kind == "type_alias":
            samples = self.of_type(inner["type"], item["name"].lower())
        elif module == "shimai_api::id::Id":
            samples = [f"{next(self.numbers):016x}"]
        elif serde_attribute(item, "try_from") == "String":
            samples = ["^node[0-9]+$"]
        elif kind == "struct":
            samples = self.of_fields(inner["kind"], rule, item["name"].lower())
        elif item["name"] in NAMED and module.startswith(("shimai::control", "shimai::model::state")):
            samples = [self.name_of(item, self.crate.items[number]["name"]) for number in inner["variants"]]
        else:
            # Registered before it is complete, so that a recursive variant contains an earlier variant.
            samples = self.covered[item["id"]] = []
            for variant in (self.crate.items[number] for number in inner["variants"]):
                name, shape = renamed(variant, rule), variant["inner"]["variant"]["kind"]
                if serde_attribute(variant, "other") is not None:
                    continue
                if any(serde_attribute(it, "untagged") is not None for it in (item, variant)):
                    samples += self.of_fields(shape, None, name)
                    continue
                if tag := serde_attribute(item, "tag"):
                    field_rule = serde_attribute(item, "rename_all_fields")
                    contents = [{}] if shape == "plain" else self.of_fields(shape, field_rule, name)
                    samples += [{tag: name, **it} for it in contents]
                    continue
                samples += [name] if shape == "plain" else [{name: it} for it in self.of_fields(shape, None, name)]
        if samples:
            self.covered[item["id"]] = samples
        return samples

    def name_of(self, item, variant):
        text = (self.source / NAMED[item["name"]]).read_text(encoding="utf-8")
        table = text[re.search(rf"(?m)^verbs! |^    {item['name']} \{{$", text).start() :]
        return re.search(rf'(?m)^\s+(?:\d+ )?{variant} "(.*?)"', table)[1]

    def of_fields(self, shape, rule, hint):
        kind, fields = self.crate.fields(shape)
        fields = [field for field in fields if serde_attribute(field, "skip") is None]
        columns = [self.of_type(it["inner"]["struct_field"], it["name"] if kind == "named" else hint) for it in fields]
        for field, column in zip(fields, columns, strict=True):
            if serde_attribute(field, "with") == "tombstone_list":
                column[:] = [list(by_id.values()) for by_id in column]
        if kind != "named":
            return columns[0] if len(columns) == 1 else side_by_side(columns)
        return [
            {
                key: inner
                for field, value in zip(fields, row, strict=True)
                if not is_skipped(field, value)
                for key, inner in entries(field, rule, value).items()
            }
            for row in side_by_side(columns)
        ]


def find(crate, module, name):
    (number,) = (
        number
        for number, entry in crate.definitions.items()
        if crate.is_local(number) and entry["kind"] != "variant"
        if crate.defined_at(number).endswith(f"{module}::{name}")
    )
    return crate.items[number]


def main(documents: pathlib.Path, source: pathlib.Path, directory: pathlib.Path) -> None:
    crate = Crate(documents)
    derived = {name: Sampler(crate, source).of_item(find(crate, *place)) for name, place in MESSAGES.items()}
    for name, samples in {**derived, **RAFT_MESSAGES}.items():
        path = directory / f"{name}.jsonl"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(json.dumps(it, separators=(",", ":")) + "\n" for it in samples), encoding="utf-8")


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(*map(pathlib.Path, sys.argv[1:]))
