"""Machines with one daemon each: their namespaces, their network and their power.

This runs inside the namespaces of a worker, which have no route out. A power cut ends a machine's processes and its link, but
loses no disk cache.
"""

import contextlib
import dataclasses
import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .errors import NotSetUp

Json = Any

NETWORK = "10.78.0"
# The worker has this address on the network of its machines.
HOST_ADDRESS = f"{NETWORK}.254"
HTTP_PORT = 9942
QUERY_SECONDS = 5
TEST_PROGRAMS = Path(__file__).with_name("programs")

# Each program that the machines need beside shimai, and its Debian package.
TOOLS = {
    "ip": "iproute2",
    "losetup": "mount",
    "nsenter": "util-linux",
    "unshare": "util-linux",
    "mkfs.ext4": "e2fsprogs",
    "fusermount3": "fuse3",
    "nbdfuse": "libnbd-bin (nbdfuse on Debian 13)",
    "/usr/lib/ocf/resource.d/heartbeat/Filesystem": "resource-agents",
}


def check_host(tools: dict[str, str] = TOOLS) -> None:
    """Fails with the names of all that this host lacks."""
    missing = [f"{tool} of the package {package}" for tool, package in tools.items() if not shutil.which(tool)]
    missing += [device for device in ("/dev/fuse", "/dev/loop-control") if not os.path.exists(device)]
    if os.geteuid() != 0:
        missing.append("root")
    if missing:
        raise NotSetUp(f"this test needs {', '.join(missing)}")


def children(pid: int) -> list[int]:
    with contextlib.suppress(OSError):
        return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    return []


def must(*words: str | Path, text: str = "") -> str:
    """Runs a program with `text` as its input, and returns its output."""
    done = subprocess.run(words, input=text, capture_output=True, text=True, timeout=90)
    if done.returncode:
        raise NotSetUp(f"{' '.join(map(str, words[-8:]))}: {done.stderr}")
    return done.stdout


def run_ip(*lines: str, namespace: str = "") -> None:
    options = ["-n", namespace] if namespace else []
    must("ip", *options, "-b", "-", text="\n".join(lines) + "\n")


def has_ended(process: subprocess.Popen[bytes], seconds: float) -> bool:
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(seconds)
    return process.returncode is not None


@dataclasses.dataclass(frozen=True)
class Output:
    # None if the program hangs. It then stays until the next power cut.
    code: int | None
    text: str


@dataclasses.dataclass
class Machine:
    """A machine that has power."""

    unshare: subprocess.Popen[bytes]
    init_pid: int
    daemon: subprocess.Popen[bytes] | None = None

    def has_daemon(self) -> bool:
        if self.daemon is None:
            return False
        if self.daemon.poll() is None:
            return True
        # After `replace-daemon`, the daemon is a child of the machine's first process.
        with contextlib.suppress(OSError):
            return any(Path(f"/proc/{pid}/comm").read_text().startswith("shimai") for pid in children(self.init_pid))
        return False


class Machines:
    def __init__(self, work: Path, nodes: list[str]) -> None:
        self.work = work
        self.nodes = nodes
        self.addresses = {node: f"{NETWORK}.{number}" for number, node in enumerate(nodes, 1)}
        self.powered: dict[str, Machine] = {}
        # The node of each loop device, by its name and its sequence number.
        self.loop_owners: dict[tuple[str, str], str] = {}
        # The variables of each program on a machine, beside those that name its directories.
        # The pools are in memory, and those in `work` are shared.
        self.environment = {"SHIMAI_CONFIG": f"{work}/empty.conf", "SHIMAI_ALLOW_UNSAFE_POOLS": "true"}
        shutil.copytree(TEST_PROGRAMS, work)
        (work / "loops").mkdir()
        (work / "empty.conf").touch()
        for number in range(256):
            os.mknod(work / f"loops/loop{number}", 0o60600, os.makedev(7, number))

    def close(self) -> None:
        for node in list(self.powered):
            self.power_off(node)
        shutil.rmtree(self.work, ignore_errors=True)

    def until(self, condition: Callable[[], object], seconds: float, interval: float) -> bool:
        """Waits for a condition, and returns whether it holds."""
        end = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > end:
                return False
            time.sleep(interval)
        return True

    # Programs

    def inside(self, node: str) -> list[str]:
        """The start of a command line that runs on a machine."""
        return [
            *("nsenter", "-t", str(self.powered[node].init_pid), "-n", "-u", "-m", "-p", "env"),
            f"SHIMAI_RUN_DIR={self.work}/{node}/run",
            f"SHIMAI_STATE_DIR={self.work}/{node}/state",
            *(f"{name}={value}" for name, value in self.environment.items()),
        ]

    def run(self, node: str, words: list[str], seconds: float) -> Output:
        if node not in self.powered:
            return Output(1, f"{node} is off")
        with tempfile.TemporaryFile("w+", errors="replace", dir=self.work) as file:
            process = subprocess.Popen([*self.inside(node), *words], stdin=subprocess.DEVNULL, stdout=file, stderr=file)
            self.until(lambda: has_ended(process, 0.05), seconds, 0)
            file.seek(0)
            return Output(process.returncode, file.read())

    # Queries, which start no process

    def get(self, node: str, path: str) -> Json:
        """The reply of a daemon's HTTP port. It is empty after any failure."""
        connection = http.client.HTTPConnection(self.addresses[node], HTTP_PORT, timeout=QUERY_SECONDS)
        with contextlib.closing(connection), contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            connection.request("GET", path)
            reply = connection.getresponse()
            return json.loads(reply.read()) if reply.status == 200 else {}
        return {}

    def ask(self, node: str, request: Json) -> list[str] | None:
        """The text parts of the reply of a daemon's admin socket. None after any failure."""
        with socket.socket(socket.AF_UNIX) as connection, contextlib.suppress(OSError, ValueError):
            connection.settimeout(QUERY_SECONDS)
            connection.connect(f"{self.work}/{node}/run/control.sock")
            connection.sendall(json.dumps(request).encode() + b"\n")
            parts = []
            with connection.makefile("rb") as lines:
                for response in map(json.loads, lines):
                    if "text" in response:
                        parts.append(response["text"])
                    elif "progress" not in response:
                        return parts if "done" in response else None
        return None

    def read_proc(self, node: str, name: str) -> str:
        """A file in /proc of the machine's first process."""
        with contextlib.suppress(OSError):
            return Path(f"/proc/{self.powered[node].init_pid}/{name}").read_text()
        return ""

    def log(self, node: str) -> Path:
        return self.work / f"{node}.log"

    def running(self) -> list[str]:
        """The nodes whose daemon runs."""
        return [node for node in self.nodes if node in self.powered and self.powered[node].has_daemon()]

    # Power

    def start(self, *nodes: str) -> None:
        """Starts the machines and their daemons, unless they run."""
        for node in nodes:
            if node not in self.powered:
                self.power_on(node)
            if node not in self.running():
                self.start_daemon(node)
        for node in nodes:
            self.until(lambda: node not in self.running() or self.get(node, "/report"), 30, 0.05)

    def daemon_command(self, node: str) -> list[str]:
        return ["shimaid", "--http-listen", f"{self.addresses[node]}:{HTTP_PORT}"]

    def start_daemon(self, node: str) -> None:
        command = [*self.inside(node), *self.daemon_command(node)]
        with self.log(node).open("ab") as log:
            self.powered[node].daemon = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def power_on(self, node: str) -> None:
        shutil.rmtree(self.work / node / "run", ignore_errors=True)
        (self.work / node / "state").mkdir(parents=True, exist_ok=True)
        mac = f"02:00:00:00:00:{self.nodes.index(node) + 1:02x}"
        run_ip(f"netns add {node}", f"link add v{node} master br0 up type veth peer name e0 address {mac} netns {node}")
        run_ip(f"addr add {self.addresses[node]}/24 dev e0", "link set e0 up", "link set lo up", namespace=node)
        namespaces = ["nsenter", f"--net=/run/netns/{node}", "unshare", "-umpf", "--mount-proc"]
        unshare = subprocess.Popen(
            [*namespaces, f"{self.work}/machine", node, f"{self.work}/loops"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        if not (unshare.stdout and unshare.stdout.readline()):
            raise NotSetUp(f"cannot start the machine {node}")
        self.powered[node] = Machine(unshare, children(unshare.pid)[0])

    def power_off(self, node: str) -> None:
        if node not in self.powered:
            return
        run_ip(f"link set v{node} nomaster")
        # Loop devices outlive namespaces, unless they are marked to end with their last user.
        for name, owner in self.note_loop_devices().items():
            if owner == node:
                has_ended(subprocess.Popen(["losetup", "-d", self.work / "loops" / name], stderr=subprocess.DEVNULL), 3)
        machine = self.powered.pop(node)
        os.kill(machine.init_pid, signal.SIGKILL)
        if has_ended(machine.unshare, 20) and machine.daemon:
            has_ended(machine.daemon, 5)
        run_ip(f"link delete v{node}", f"netns delete {node}")

    def note_loop_devices(self) -> dict[str, str]:
        """Returns the node of each loop device of these machines.

        Call it often: when the file of a device has lost its path, only an earlier call can have found the owner.
        """
        owners = {}
        for device in Path("/sys/block").glob("loop*"):
            with contextlib.suppress(OSError):
                key = (device.name, (device / "diskseq").read_text())
                file = (device / "loop/backing_file").read_text()
                for node in self.nodes:
                    if file.startswith(f"{self.work}/{node}/run/"):
                        self.loop_owners[key] = node
                if key in self.loop_owners:
                    owners[device.name] = self.loop_owners[key]
        return owners
