"""The keeper: the supervisor process that creates a virtual cluster, keeps it alive and removes it.

It is the parent of every node's PID 1 and runs in the bridge's network namespace. It removes the cluster on SIGTERM
and, unless the cluster is detached, when its owner exits or closes the keeper's standard input. If the keeper is
killed, the nodes die with it, and `omlab down` removes the cgroups and the state directory.
"""

import json
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from omlab import cgroups, kernel, network, node_root, state
from omlab.init import Init
from omprotocol import linux_calls

_NODE_NAMESPACES = (
    os.CLONE_NEWNS | os.CLONE_NEWNET | os.CLONE_NEWUTS | os.CLONE_NEWIPC | os.CLONE_NEWPID | kernel.CLONE_NEWCGROUP
)


def main() -> NoReturn:
    """Read the request from standard input, create the cluster, reply, wait until it must end, and remove it.

    The request is one JSON line: name, nodes, detached, quota_percent, cores (a list per node, or None), keys (per
    node), different_usr. The reply is one JSON line, {"ok": true} or {"error": "…"}.
    """
    kernel.reset_signals()
    # Watch the owner too: end of file is not enough, because a fork of the owner may keep the pipe open.
    owner = linux_calls.pidfd_open(os.getppid())
    spec = json.loads(sys.stdin.buffer.readline())
    wake = _wake_on_termination()
    name = spec["name"]
    nodes: dict[int, int] = {}
    try:
        _claim(name)
    except (OSError, ValueError) as error:
        _answer({"error": str(error)})
        sys.exit(1)
    failed = False
    try:
        _build(spec, nodes)
        _answer({"ok": True})
        _wait_for_shutdown([wake] if spec["detached"] else [wake, owner, sys.stdin.fileno()])
    except (OSError, RuntimeError) as error:
        failed = True
        _answer({"error": str(error)})
    finally:
        _remove(name, nodes)
    sys.exit(1 if failed else 0)


def _claim(name: str) -> None:
    with state.locked():
        directory = state.lab_directory(name)
        if directory.exists():
            raise FileExistsError(f"the cluster {name} exists already (omlab down --name {name} removes it)")
        directory.mkdir(mode=0o700)
        (directory / "root").mkdir()
        (directory / "maker").write_text(json.dumps(vars(state.LabProcess.of(os.getpid()))))


def _answer(message: dict[str, Any]) -> None:
    # The owner may have exited, in which case the reply is not needed.
    try:
        sys.stdout.write(json.dumps(message) + "\n")
        sys.stdout.flush()
    except OSError:
        pass


def _wake_on_termination() -> int:
    read_end, write_end = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(write_end)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: None)
    return read_end


def _build(spec: dict[str, Any], nodes: dict[int, int]) -> None:
    name, count = spec["name"], spec["nodes"]
    directory = state.lab_directory(name)
    kernel.set_process_name("omlab")
    kernel.adopt_orphans()
    os.unshare(os.CLONE_NEWNET)
    network.make_bridge()
    addresses = {number: network.address(number) for number in range(1, count + 1)}
    host_cgroups = cgroups.hierarchies()
    sync_pipes: dict[int, tuple[int, int]] = {}
    for number in addresses:
        cores = spec["cores"][number - 1] if spec["cores"] else None
        groups = cgroups.make_node_groups(name, number, spec["quota_percent"], cores)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        listener.bind(str(directory / f"node{number}.socket"))
        listener.listen(64)
        go_read, go_write = os.pipe2(os.O_CLOEXEC)
        ready_read, ready_write = os.pipe2(os.O_CLOEXEC)
        pid = _fork_init(groups)
        if pid == 0:
            os.close(go_write)
            os.close(ready_read)
            for other_go, other_ready in sync_pipes.values():
                os.close(other_go)
                os.close(other_ready)
            key = spec["keys"][number - 1] if spec["keys"] else ""
            root, has_own_usr = directory / "root", spec["different_usr"] and number > 1
            enter_root = partial(node_root.enter, root, number, addresses, key, host_cgroups, has_own_usr=has_own_usr)
            _run_node(number, enter_root, listener, go_read, ready_write)
        nodes[number] = pid
        sync_pipes[number] = (go_write, ready_read)
        os.close(go_read)
        os.close(ready_write)
        listener.close()
    for number, pid in nodes.items():
        network.plug_in(number, pid)
        os.write(sync_pipes[number][0], b"go")
    for number, (go, ready) in sync_pipes.items():
        report = b""
        while part := os.read(ready, 4096):
            report += part
        if report != b"ready":
            raise RuntimeError(f"node {number} did not start: {report.decode() or 'it died'}")
        os.close(go)
        os.close(ready)
    processes = {number: state.LabProcess.of(pid) for number, pid in nodes.items()}
    state.Lab(name, state.LabProcess.of(os.getpid()), processes, spec["detached"]).save()


def _fork_init(groups: list[Path]) -> int:
    """Fork PID 1 of a new node. Returns its PID in the keeper, and 0 in the new process.

    After unshare(2), only children enter the new PID namespace. So an intermediate process unshares, forks and exits at
    once, and the keeper adopts PID 1.
    """
    read_end, write_end = os.pipe2(os.O_CLOEXEC)
    between = os.fork()
    if between == 0:
        try:
            # The cgroup of a process at unshare(2) becomes the root of its cgroup namespace.
            cgroups.join(groups)
            os.unshare(_NODE_NAMESPACES)
            cgroups.join_leaves(groups)
            pid = os.fork()
            if pid == 0:
                os.close(read_end)
                os.close(write_end)
                return 0
            os.write(write_end, str(pid).encode())
        except OSError as error:
            os.write(write_end, f"!{error}".encode())
        os._exit(0)
    os.close(write_end)
    report = os.read(read_end, 4096).decode()
    os.close(read_end)
    os.waitpid(between, 0)
    if not report.isdigit():
        raise RuntimeError(f"no namespaces for a node: {report.lstrip('!')}")
    return int(report)


def _run_node(number: int, enter_root: Callable[[], None], listener: socket.socket, go: int, ready: int) -> NoReturn:
    try:
        # Wait until the intermediate process has exited. Its exit would trigger the parent-death signal set below.
        if os.read(go, 2) != b"go":
            os._exit(1)
        os.close(go)
        kernel.die_with_parent()
        os.setsid()
        for number_of_signal in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number_of_signal, signal.SIG_DFL)
        kernel.set_process_name("omlab-init")
        kernel.set_hostname(f"node{number}")
        enter_root()
        network.configure_node(number)
        null = os.open("/dev/null", os.O_RDWR)
        for descriptor in range(3):
            os.dup2(null, descriptor)
        os.close(null)
        os.write(ready, b"ready")
        os.close(ready)
        Init(listener).run()
    except BaseException as error:
        try:
            os.write(ready, f"{type(error).__name__}: {error}".encode()[:4000])
        except OSError:
            pass
    os._exit(1)


def _wait_for_shutdown(watched: list[int]) -> None:
    null = os.open("/dev/null", os.O_RDWR)
    # Release our output pipes, or a process that reads them to the end would block until the cluster ends.
    os.dup2(null, 1)
    os.dup2(null, 2)
    select.select(watched, [], [])


def _remove(name: str, nodes: dict[int, int]) -> None:
    for pid in nodes.values():
        try:
            os.kill(pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
    # Frozen processes would keep PID 1 from exiting. Removing the groups thaws them.
    cgroups.remove_lab_groups(name)
    end = time.monotonic() + 30
    while time.monotonic() < end:
        try:
            if os.waitpid(-1, os.WNOHANG) == (0, 0):
                time.sleep(0.01)
        except ChildProcessError:
            break
    cgroups.remove_lab_groups(name)
    state.remove(name)


if __name__ == "__main__":
    main()
