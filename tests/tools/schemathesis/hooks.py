"""Keeps generated requests short, small and inside the test's cluster. Each value keeps its type."""

import re

import schemathesis


def aim_at_the_volume(case: schemathesis.Case) -> None:
    """With a random name or id, a change would end at `not-found` before its body is examined."""
    if case.method in ("GET", "DELETE"):
        return
    for name, existing in (("volume", "data"), ("snapshot", "first")):
        if case.path_parameters and case.path_parameters.get(name):
            case.path_parameters[name] = existing
        if case.query and re.fullmatch("[0-9a-f]{16}", str(case.query.get(f"{name}-id"))):
            del case.query[f"{name}-id"]


@schemathesis.hook
def before_call(_context: object, case: schemathesis.Case, **_arguments: object) -> None:
    aim_at_the_volume(case)
    if case.path == "/v1/watch" and case.query and str(case.query.get("wait-seconds", 0)).isdigit():
        seconds = int(case.query.get("wait-seconds", 0))
        case.query["wait-seconds"] = seconds if seconds >= 1 << 32 else 0
    body = case.body
    if not isinstance(body, dict):
        return
    # Larger sizes fit on no disk, and must be refused.
    if isinstance(body.get("size"), int) and 1 << 23 < body["size"] < 1 << 50:
        body["size"] = 1 << 23
    if isinstance(body.get("vip"), str):
        body["vip"] = "no-address"
    if isinstance(body.get("address"), str):
        body["address"] = "127.0.0.1"
    # An attachment would create a block device on this machine.
    if case.path.endswith("/attachment") and isinstance(body.get("node"), str | None) and "node" in body:
        body["node"] = "absent"
    # A pool would otherwise name a volume group of this machine.
    if case.path == "/v1/pools" and isinstance(body.get("kind"), dict):
        for location in body["kind"].values():
            if isinstance(location, dict) and isinstance(location.get("group"), str):
                location["group"] = "shimai_absent"
