"""The daemon in the cgroup of its systemd service: migrated processes and guests are outside that cgroup."""

import os
import shutil
import signal
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PROGRAMS, PYTHON, ask, migrate, start
from tests.support.clusters import own_cluster, stay, wait_for_map

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
START = """
for procs in /sys/fs/cgroup/cgroup.procs /sys/fs/cgroup/*/cgroup.procs; do
    [ -e "$procs" ] || continue
    group=${procs%/*}/system.slice/omdiscd.service
    mkdir -p "$group" && echo $$ >"$group/cgroup.procs" || exit 1
done
exec omdiscd -n -i eth1
"""


def _start_service(node: Node) -> NodeProcess:
    daemon = node.popen(["sh", "-c", START], stdout="/tmp/service.log", stderr="/tmp/service.log")
    node.wait_for_daemon()
    return daemon


def _end_service(node: Node) -> None:
    """What systemd does by default: SIGKILL for all that is in the group, in whatever hierarchy."""
    for procs in node.path_of("/sys/fs/cgroup").glob("**/omdiscd.service/**/cgroup.procs"):
        for pid in procs.read_text().split():
            os.kill(int(pid), signal.SIGKILL)


@pytest.fixture
def cluster(run_label: str) -> Iterator[Cluster]:
    with own_cluster(2, f"{run_label}-service", start_daemon=False) as made:
        shutil.copy(PROGRAMS / "answers.py", made.nodes[1].path_of("/tmp"))
        yield made


@pytest.fixture
def services(cluster: Cluster) -> Iterator[dict[Node, NodeProcess]]:
    daemons = {node: _start_service(node) for node in cluster.nodes.values()}
    stay(*daemons)
    yield daemons
    for node, daemon in daemons.items():
        _end_service(node)
        daemon.wait()


def test_killing_the_whole_service_kills_no_job(cluster: Cluster, services: dict[Node, NodeProcess]) -> None:
    home, host = services
    wait_for_map(cluster)
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        migrate(home, process, 2, "om")
        for node, daemon in services.items():
            _end_service(node)
            assert daemon.wait() == -signal.SIGKILL
        assert ask(process, "check") == "ok"
        for node in services:
            services[node] = _start_service(node)
        wait_for_map(cluster)
        migrate(home, process, "home", "om")
        assert ask(process, "check") == "ok"
    groups = host.path_of("/sys/fs/cgroup")
    host.wait_for(lambda: not list(groups.glob("**/openmosix-*")), "the end of the guest's groups")
