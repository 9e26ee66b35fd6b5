"""Fault injection at exact steps of a migration in a virtual cluster, and the checks that follow it.

A test pauses a shim at a named step (see migrated.wire.fault_points), injects the fault, resumes the shim and waits for
the outcome. No check depends on sleeping for a fixed time.
"""

import contextlib
import copy
import json
import os
import select
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from subprocess import CompletedProcess

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.support.clusters import start_daemons, stay, wait_for_map

PYTHON = "/usr/bin/python3"
BAR_RESTORE_IN_PLACE = "cd ${top=/tmp}/barred; : > $top/bar; while [ -x $top/barred ]; do sleep 0.02; done"
"""Shell commands for a job under `barring`."""
PROGRAM = Path(__file__).parents[1] / "e2e" / "programs" / "sequence.py"
LEASE_S, GRACE_S = 2.0, 4.0
_HOOKS = "/run/openmosix/fault-points"
_CONFIG = f"[migration]\nlease_s = {LEASE_S}\ngrace_s = {GRACE_S}\naccept_root = false\nrecover = false\n"


def _children(node: Node, pid: int) -> list[int]:
    """Return the children of a process, oldest first."""
    return [int(child) for child in node.path_of(f"/proc/{pid}/task/{pid}/children").read_text().split()]


@contextlib.contextmanager
def held(node: Node, step: str) -> Iterator[Callable[..., int]]:
    """Pause any process that reaches the fault point `step` on `node`, until the block ends.

    Yields a function that waits for a process to get there and returns its PID. That function takes an optional
    predicate, and returns 0 once the predicate says that no process will arrive.
    """
    hook_file = node.path_of(f"{_HOOKS}/{step}")
    hook_file.parent.mkdir(exist_ok=True)
    reached = hook_file.with_suffix(".reached")
    reached.unlink(missing_ok=True)
    hook_file.touch()

    def wait(should_give_up: Callable[[], bool] = bool) -> int:
        def arrived() -> str:
            gives_up = should_give_up()  # first, so that an arrival just before it is not missed
            return "0" if gives_up and not reached.exists() else reached.read_text()

        return int(node.wait_for(arrived, f"step {step}"))

    try:
        yield wait
    finally:
        hook_file.unlink(missing_ok=True)
        reached.unlink(missing_ok=True)


@contextlib.contextmanager
def failing(node: Node, step: str) -> Iterator[None]:
    """Make the fault point `step` on `node` fail, until the block ends."""
    (fault := node.path_of(f"/run/openmosix/fault-points/{step}.fails")).parent.mkdir(exist_ok=True)
    fault.touch()
    try:
        yield
    finally:
        fault.unlink()


@contextlib.contextmanager
def barring(top: Path) -> Iterator[None]:
    """Act as an administrator who closes the directory `top`/barred to users when the file `top`/bar appears.

    A job that has entered it while away then cannot come home.  The directory is opened again when
    that file is made executable.
    """
    directory, request, is_over = top / "barred", top / "bar", threading.Event()

    def follow() -> None:
        while not is_over.wait(0.02):
            mode = 0o700 if os.access(request, os.F_OK) and not os.access(request, os.X_OK) else 0o755
            if mode != directory.stat().st_mode & 0o777:
                directory.chmod(mode)

    directory.mkdir(exist_ok=True)
    directory.chmod(0o755)
    (thread := threading.Thread(target=follow, name="administrator")).start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
        request.unlink(missing_ok=True)


@contextlib.contextmanager
def resetting(node: Node) -> Iterator[Callable[[], int]]:
    """Make the node's firewall answer all TCP from the cluster with resets. Yields a function that counts them."""
    chain = "type filter hook input priority 0; iifname eth1 meta l4proto tcp counter reject with tcp reset;"
    node.run(["nft", "-f", "-"], data=f"table ip resetting {{\n chain input {{ {chain} }}\n}}\n".encode())
    try:
        yield lambda: int(node.run(["nft", "list", "table", "ip", "resetting"]).stdout.split("packets")[1].split()[0])
    finally:
        node.run(["nft", "delete", "table", "ip", "resetting"])


class FaultLab:
    """A cluster with node 1 as home and node 2 as host. Nodes in `brief` have short leases and no recovery.

    They refuse root's guests.
    """

    def __init__(self, cluster: Cluster, brief: tuple[int, ...] = ()) -> None:
        self.cluster = cluster
        self.home, self.host = cluster.nodes[1], cluster.nodes[2]
        self._brief = brief
        for node in cluster.nodes.values():
            self._prepare(node)
        start_daemons(*cluster.nodes.values())
        stay(*cluster.nodes.values())
        self.wait_for_map()

    def at_home_on(self, number: int) -> FaultLab:
        """Return a copy of this lab with another home node."""
        other = copy.copy(self)
        other.home = self.cluster.nodes[number]
        return other

    def _prepare(self, node: Node) -> None:
        if node.number in self._brief:
            with node.path_of("/etc/openmosix/openmosix.toml").open("a") as config:
                config.write(_CONFIG)
        node.path_of("/tmp/sequence.py").write_bytes(PROGRAM.read_bytes())

    def wait_for_map(self) -> None:
        """Wait until every node sees all others as up."""
        wait_for_map(self.cluster)

    def kill(self, node: Node, pid: int) -> None:
        """Send SIGKILL to a process in the node."""
        node.run(["/bin/bash", "-c", f"kill -9 {pid}"], check=False)

    def home_shim(self, pid: int) -> int:
        """PID of the home shim of a process."""
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(self.home.path_of(f"/run/openmosix/away/{pid}/control")))
            client.sendall(b'{"op":"status"}\n')
            return int(json.loads(client.makefile().readline())["result"]["shim_pid"])

    def guest_shim(self, node: Node | None = None) -> int:
        """PID of the one guest shim of the host."""
        found = list((node or self.host).path_of("/run/openmosix/guests").glob("*/guest.json"))
        assert len(found) == 1, found
        return int(json.loads(found[0].read_text())["shim_pid"])

    def wait_for_both_shims(self, step: str) -> None:
        """Wait until the other node's shim, which may still be starting at an offer step, has written its record."""
        if step == "home-offered":
            self.host.wait_for(lambda: list(self.host.path_of("/run/openmosix/guests").glob("*/guest.json")), "a shim")
        elif step == "guest-offered":
            self.home.wait_for(
                lambda: _list_directory(self.home, "/var/lib/openmosix/journal"), "the record of the offer"
            )

    def file_server(self, shim: int) -> int:
        """PID of the process that serves home's files for the guest of a home shim."""
        return int(self.home.wait_for(lambda: _children(self.home, shim), "the file server")[0])

    def body(self) -> int:
        """Return the PID, on the host, of the only guest there."""
        (found,) = self.host.path_of("/run/openmosix/guests").glob("*/guest.json")
        return int(json.loads(found.read_text())["host_pid"])

    def criu(self, node: Node) -> list[int]:
        """PIDs of CRIU on a node."""
        return [pid for pid in node.processes() if _is_criu(_command(node, pid))]

    def leftovers(self) -> list[str]:
        """List what migrations have left behind on any node. Empty if all was cleaned up."""
        found = []
        for node in self.cluster.nodes.values():
            if not node.path_of("/run").exists():
                continue
            found += self.traces(node)
        return found + _groups(self.cluster.name)

    def traces(self, node: Node) -> list[str]:
        """List the directories, journal records and processes that migrations have left behind on one node."""
        found = [str(path) for path in _list_directory(node, "/run/openmosix/guests") if path.is_dir()]
        found += [str(path) for path in _list_directory(node, "/run/openmosix/away")]
        found += [str(path) for path in _list_directory(node, "/var/lib/openmosix/journal")]
        return found + _stray_processes(node)

    def resting_criu(self, node: Node, step: str) -> list[int]:
        """Wait until CRIU is blocked and return its PIDs. At home it blocks on the page stream, on a host before
        resume.

        Killing CRIU earlier is unsafe: if it is injecting a system call, the traced process dies of SIGTRAP.
        """
        place = "unix_stream" if step == "home-pages" else ""

        def waiting() -> list[int]:
            pids = self.criu(node)
            places = {pid: node.path_of(f"/proc/{pid}/wchan").read_text() for pid in pids}
            return [pid for pid, now in places.items() if place in now]

        found: list[int] = node.wait_for(waiting, "CRIU")
        return found

    def guest_group(self) -> Path:
        """The cgroup of the one guest in the lab."""
        found = [Path(group) for group in _groups(self.cluster.name) if "openmosix-guest-" in group]
        assert len(found) == 1, found
        return found[0]

    def wait_clean(self) -> None:
        """Wait until `leftovers` is empty. Raises AssertionError on timeout."""
        try:
            self.home.wait_for(lambda: not self.leftovers(), "the end of all traces", 40.0)
        except TimeoutError:
            raise AssertionError(f"left behind: {self.leftovers()}") from None


class Gone(AssertionError):
    """The test program's output has reached end of file."""


class Program:
    """Runs sequence.py, which logs consecutive numbers, on the home node. With `tree` it also has a child."""

    def __init__(
        self,
        lab: FaultLab,
        name: str,
        *,
        quiet: bool = False,
        user: str | None = None,
        tree: bool = False,
        large: bool = False,
        deaf: bool = False,
    ) -> None:
        self.lab = lab
        self.log = lab.home.path_of(f"/tmp/{name}")
        self.log.unlink(missing_ok=True)
        argv = [
            PYTHON,
            "/tmp/sequence.py",
            f"/tmp/{name}",
            *["quiet"] * quiet,
            *["tree"] * tree,
            *["large"] * large,
            *["deaf"] * deaf,
        ]
        self.process = lab.home.popen(argv, user=user, stdin=PIPE, stdout=PIPE, directory="/tmp")
        self.mover: Mover | None = None
        self.message = ""
        self._asked = 0
        assert self._line() == "ready"

    def __enter__(self) -> Program:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        if self.process.returncode is None:
            self.process.wait()
        self.process.close()
        if self.mover is not None:
            self.mover.join()

    @property
    def pid(self) -> int:
        return self.process.pid

    def move(self, to: int | str = 2) -> Mover:
        """Start `migrate` for the program in the background."""
        self.mover = Mover(self.lab.home, self.process, to)
        return self.mover

    def ask(self) -> int:
        """Ask the program for its current number and wait for the answer."""
        assert self.process.stdin is not None
        self.process.stdin.write(b"?\n")
        self._asked += 1
        while self._asked:
            answer = int(self._line())
            self._asked -= 1
        return answer

    def answers(self, within_s: float = 0.5) -> bool:
        """Whether the program answers within `within_s`. If not, the question stays pending."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        if not self._asked:
            with contextlib.suppress(BrokenPipeError):
                self.process.stdin.write(b"?\n")
            self._asked = 1
        if not select.select([self.process.stdout], [], [], within_s)[0]:
            return False
        try:
            self._line()
        except Gone:
            return False
        self._asked -= 1
        return True

    def node(self) -> int:
        """Return the node on which the program runs, 0 for home."""
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(self.lab.home.path_of("/run/openmosix/control")))
            client.sendall(json.dumps({"v": 1, "verb": "where", "args": {"pid": self.pid}}).encode() + b"\n")
            answer = json.loads(client.makefile().readline())
            assert answer["ok"], answer
            return int(answer["result"]["node"])

    def check(self) -> int:
        """Assert that only one copy has run: the log reads 1, 2, 3 ...

        without gap or repeat. Returns the last number.
        """
        numbers = [int(line) for line in self.log.read_text().splitlines()]
        assert numbers == list(range(1, len(numbers) + 1)), _first_wrong(numbers)
        return len(numbers)

    def goes_on(self) -> None:
        """Assert that the program makes progress and was never duplicated."""
        before = self.ask()
        assert self.ask() > before
        self.check()

    def ends(self, status: int = 7) -> None:
        """Tell the program to exit with `status`. Assert that it does, and that it was never duplicated."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"exit {status}\n".encode())
        assert self.process.wait() == status
        self.check()

    def was_killed(self) -> None:
        """Assert that the parent saw the program die of SIGKILL, and that it was never duplicated."""
        assert self.process.wait() == -signal.SIGKILL
        self.check()

    def _line(self) -> str:
        assert self.process.stdout is not None
        line = b""
        while not line.endswith(b"\n"):
            byte = self.process.stdout.read(1)
            if not byte:
                raise Gone(f"the program is gone ({self.process.poll()}); it had said {line!r}")
            line += byte
        return line.decode().strip()


class Mover:
    """A `migrate` command running in a background thread."""

    def __init__(self, node: Node, process: NodeProcess, to: int | str) -> None:
        self._done: CompletedProcess[str] | None = None
        self._failed: BaseException | None = None
        self._node, self._argv = node, ["migrate", str(process.pid), str(to)]
        self._thread = threading.Thread(target=self._run, name=f"migrate {process.pid}")
        self._thread.start()

    def _run(self) -> None:
        try:
            self._done = self._node.run(self._argv, check=False, timeout_s=100.0)
        except BaseException as error:
            self._failed = error

    def has_ended(self) -> bool:
        return not self._thread.is_alive()

    def join(self) -> None:
        self._thread.join(110.0)

    def result(self) -> CompletedProcess[str]:
        """Wait for the command to exit and return its result."""
        self.join()
        if self._done is None:
            raise AssertionError(f"migrate did not end: {self._failed}")
        return self._done


def _list_directory(node: Node, path: str) -> list[Path]:
    try:
        return [entry for entry in node.path_of(path).iterdir() if not entry.name.startswith(".")]
    except FileNotFoundError:
        return []


def _command(node: Node, pid: int) -> bytes:
    try:
        return node.path_of(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


def _is_criu(command: bytes) -> bool:
    """Whether a command line is that of a CRIU worker, which shows "swrk" or, once it has a request, "--rpc"."""
    return b"swrk" in command or b"--rpc" in command


def _stray_processes(node: Node) -> list[str]:
    """List the openMosix and CRIU processes other than the daemon, its zygote and the servers for /mfs."""
    found = []
    for pid in node.processes():
        command = _command(node, pid)
        ours = command.startswith(b"om-") or _is_criu(command)
        if ours and not _belongs_to_daemon(node, pid):
            found.append(f"{node}: process {pid} {command.replace(chr(0).encode(), b' ').decode(errors='replace')}")
    return found


def _belongs_to_daemon(node: Node, pid: int) -> bool:
    try:
        if node.path_of(f"/proc/{pid}/comm").read_text().startswith("om-mfs-"):
            return True
        parent = node.path_of(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1]
    except OSError:
        return True
    return b"omdiscd" in _command(node, int(parent))


def _groups(lab: str) -> list[str]:
    found = []
    for top, names, _ in os.walk("/sys/fs/cgroup"):
        if f"omlab-{lab}" in top:
            found += [f"{top}/{name}" for name in names if name.startswith(("om.", "openmosix-guest-"))]
    return found


def _first_wrong(numbers: list[int]) -> str:
    for place, number in enumerate(numbers, 1):
        if number != place:
            return f"line {place} is {number}; around it: {numbers[max(place - 4, 0) : place + 4]}"
    return "?"
