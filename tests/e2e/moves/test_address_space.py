"""Processes that manage their own address space: runtimes that reserve terabytes, and Valgrind."""

import contextlib
import resource
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.linux.kernel_features import SWITCH_DIRECTORY, Feature
from migrated.linux.syscalls import CAP_SYS_RESOURCE, has_capability
from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.e2e.moves.test_kept_state import refusal_before_the_offer
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
RESERVE = "(heap := ctypes.c_long(libc.mmap(0, all := ctypes.c_long(4 << 40), 0, 0x22, -1, 0))).value > 0"
USE = "libc.mprotect(heap, 4096, 3), bool(ctypes.memset(heap.value, 65, 1))"
IS_INTACT = "ctypes.string_at(heap.value, 2), f'{heap.value + all.value:x} ---p' in open('/proc/self/maps').read()"
FORK = "bool(child := os.fork()) or os._exit(signal.sigwait([signal.SIGUSR1]) and libc.msync(heap, all, 1))"
ANSWERS = 'echo ready; while read line; do eval "$line"; done'


@contextlib.contextmanager
def without_page_scans(cluster: Cluster) -> Iterator[None]:
    name = f"/run/openmosix/{SWITCH_DIRECTORY}/{Feature.PAGEMAP_SCAN.value}"
    with contextlib.ExitStack() as switches:
        for switch in (node.path_of(name) for node in cluster.nodes.values()):
            switch.parent.mkdir(exist_ok=True)
            switch.touch()
            switches.callback(switch.unlink)
        yield


@pytest.mark.parametrize("case", ["alone", "with a child", slow("before Linux 6.7")])
def test_terabytes_without_access_move_in_every_direction(cluster: Cluster, home: Node, case: str) -> None:
    kernel = without_page_scans(cluster) if case == "before Linux 6.7" else contextlib.nullcontext()
    with kernel, start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        assert (ask(process, RESERVE), ask(process, USE)) == ("True", "(0, True)")
        if case == "with a child":
            ask(process, f"signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]), {FORK}")
        for node in (2, 3, "home"):
            migrate(home, process, node)
            assert ask(process, IS_INTACT) == r"(b'A\x00', True)"
        if case == "with a child":
            assert ask(process, "os.kill(child, signal.SIGUSR1), os.wait()[1]") == "(None, 0)"


@pytest.mark.slow
@pytest.mark.needs("valgrind")
def test_valgrind_moves_as_its_refusal_advises(home: Node) -> None:
    command = "prlimit", "--nofile=1024:", "valgrind", "-q", "--error-exitcode=9"
    with start(home, *command, "sh", "-c", ANSWERS, user="om") as process:
        assert "--vgdb=no for Valgrind" in refusal_before_the_offer(home, process)
    with start(home, *command, "--vgdb=no", "sh", "-c", ANSWERS, user="om") as process:
        for node in (2, 3, "home"):
            migrate(home, process, node)
            assert ask(process, f"cd /tmp && test -d /usr && times >/dev/null && echo {node}") == str(node)
        process.communicate(b"")
        assert process.wait() == 0


def test_the_highest_descriptor_that_criu_restores_moves_and_the_next_is_refused(home: Node) -> None:
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    limit = int(Path("/proc/sys/fs/nr_open").read_text()) if has_capability(CAP_SYS_RESOURCE) else hard
    most = limit - limit % 128 - 32
    with start(home, "prlimit", f"--nofile={hard}", PYTHON, "/tmp/recalled.py", user="om") as process:
        ask(process, f"os.dup2(os.open('/tmp/recalled.py', 0), {(highest := min(most, hard - 1))})")
        migrate(home, process, 2)
        migrate(home, process, "home")
        if most < hard - 1:  # otherwise this user can have no higher one
            ask(process, f"os.dup2({highest}, {most + 1})")
            assert f"descriptor {most + 1} open, and only numbers up to {most}" in refusal_before_the_offer(
                home, process
            )
