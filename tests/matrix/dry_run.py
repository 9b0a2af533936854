"""The rules of the check DRYRUN: which commands have `--dry-run`, and how its reply must agree with the real one."""

import re

from replies import UNFINISHED_KINDS, Outcome, Reply
from rows import Row

OPTION = "--dry-run"

# The commands that change the cluster's log.
WITH_DRY_RUN = re.compile(
    r"(volume|snapshot|pool|schedule|operation|quorum|node|constraint|property|alert|domain|service|config"
    r"|cluster (leave|stop|start)|resource(?! debug-)|stonith(?! prepare)|mount)( |$)"
)
# A node has failed a step or has not replied, or the wait has timed out.
LATE_KINDS = UNFINISHED_KINDS | {"unavailable"}
MISSING_CONFIRMATION = "this command needs confirmation"
BUSY_DEVICE = "unmount and close the device"


def has_dry_run(row: Row) -> bool:
    return bool(WITH_DRY_RUN.match(row.command))


def disagreement(dry: Reply, real: Reply, may_race: bool) -> str | None:
    """Says how the dry run was wrong. With `may_race`, an operation can have ended between the two commands."""
    if dry.outcome is Outcome.HANGS:
        return "the dry run hangs"
    if dry.is_done:
        if real.is_refused and not fails_after_review(real) and not may_race:
            return f"the dry run is accepted, but the command is refused: {real.text[-300:]}"
        return None
    if rejects_option(dry, real):
        return f"the option is not accepted: {dry.text[-300:]}"
    fails_alike = not real.is_done and real.kind == dry.kind
    if not real.is_refused and not fails_alike:
        return f"the command is not refused, but its dry run is: {dry.text[-300:]}"
    return None


def fails_after_review(real: Reply) -> bool:
    if real.kind in LATE_KINDS or real.operation:
        return True
    return MISSING_CONFIRMATION in real.error or BUSY_DEVICE in real.error


def rejects_option(dry: Reply, real: Reply) -> bool:
    """Whether the dry run has failed for its option. The real command may be refused too, for another reason."""
    if OPTION in (dry.error or dry.text) and OPTION not in real.text:
        return True
    # An error without a kind comes from the parser of the command line.
    return dry.kind in ("", "invalid") and dry.kind != real.kind
