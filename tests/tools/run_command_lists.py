"""Runs lists of commands through the installed pcs or crmsh, against CIB files.

Usage: run_command_lists.py pcs|crm DIRECTORY...

Each directory has the files `commands` and `cib.xml`. The tool changes `cib.xml`. If it refuses a command, its output
is written to the file `refusal`.

Starting either tool takes about a second, so this program imports it once and forks for each command. Two kinds of
read-only subprocess are shortened: metadata queries run once and are then replayed, and a query for the whole CIB reads
the file. Every write goes through the real cibadmin, which validates it.
"""

import gc
import hashlib
import os
import re
import shlex
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

METADATA_QUERY = re.compile(r"crm_resource --(show-metadata|list-)\S*( \S+)?|pacemaker-\w+ (metadata|version)")
CIB_QUERY = re.compile(r"cibadmin (--local --query|-l -Q|-Ql)")


def shorten_queries(cache: Path) -> None:
    """Replaces the read-only subprocesses of the tool by `cat`."""
    original = subprocess.Popen.__init__

    def start(self: subprocess.Popen, command: str | list[str], *rest: Any, **options: Any) -> None:
        text = re.sub(r"^\S*/", "", command if isinstance(command, str) else " ".join(command))
        answer = None
        if CIB_QUERY.fullmatch(text):
            answer = Path(os.environ["CIB_file"])
        elif METADATA_QUERY.fullmatch(text):
            answer = cache / hashlib.sha256(text.encode()).hexdigest()
            if not answer.exists():
                query = subprocess.Popen.__new__(subprocess.Popen)
                original(query, command, shell=isinstance(command, str), stdout=subprocess.PIPE, env=options.get("env"))
                output = query.communicate()[0]
                if query.returncode == 0:
                    answer.write_bytes(output)
        if answer is not None and answer.exists():
            command, options["shell"] = ["/bin/cat", str(answer)], False
        # pcs only resets SIGPIPE there, which Popen does by default. Without the hook, Popen can use vfork.
        options.pop("preexec_fn", None)
        original(self, command, *rest, **options)

    subprocess.Popen.__init__ = start


def run_forked(main: Callable[[], int | None], arguments: list[str], log: Path) -> bool:
    """Runs one command in a child process, with its output in `log`. Returns whether it succeeded."""
    child = os.fork()
    if child:
        return os.waitpid(child, 0)[1] == 0
    failed = True
    try:
        output = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        os.dup2(output, 1)
        os.dup2(output, 2)
        sys.argv = arguments
        print(shlex.join(arguments), flush=True)
        failed = bool(main())
    except SystemExit as end:
        failed = bool(end.code)
    except Exception:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        os._exit(int(failed))


def load(tool: str) -> Callable[[], int | None]:
    """Imports the tool, and returns its entry point."""
    if tool == "pcs":
        from pcs.app import main

        return main
    from crmsh import log

    # With this option, crmsh does not open its log file in /var/log.
    log.setup_logging(only_help=True)
    from crmsh.main import run

    return run


def commands(tool: str, directory: Path) -> list[list[str]]:
    """The command lines for one list. crm takes the whole list at once."""
    path = directory / "commands"
    if tool == "crm":
        return [["crm", "--force", "configure", "load", "update", str(path)]]
    return [["pcs", "-f", str(directory / "cib.xml"), *shlex.split(line)[1:]] for line in path.read_text().splitlines()]


def main() -> None:
    tool, directories = sys.argv[1], [Path(name) for name in sys.argv[2:]]
    os.environ["PATH"] += ":/usr/sbin:/usr/lib/pacemaker"
    with tempfile.TemporaryDirectory() as scratch:
        # The children exit without cleaning up their temporary files.
        tempfile.tempdir = scratch
        shorten_queries(Path(scratch))
        entry = load(tool)
        # Keeps the garbage collector of each child from copying the parent's memory.
        gc.freeze()
        for directory in directories:
            os.environ["CIB_file"] = str(directory / "cib.xml")
            log = directory / "log"
            if not all(run_forked(entry, arguments, log) for arguments in commands(tool, directory)):
                log.rename(directory / "refusal")


if __name__ == "__main__":
    main()
