"""Moves and restarts where only a tracer may access protected pages, as by default since Linux 7.1.

The nodes imitate that rule, so that these tests hold on any kernel.  tests/vm/scenario_kernels.py has a real one.
"""

import contextlib
import json
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omprotocol.errors import MosixError
from tests.conformance.conversation import Run, Verdict, install
from tests.conformance.rows import all_rows, build, chosen
from tests.e2e.conftest import FIRST_POINTS_ONLY, PROGRAMS, PYTHON, ask, migrate, start
from tests.support import proc_mem_rule
from tests.support.clusters import ask as request
from tests.support.clusters import configure, own_cluster, start_daemons, stay, wait_for_map

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
JOB = PYTHON, "/tmp/protected_pages.py"
PROBE = "from migrated.linux.kernel_features import *; print(has(Feature.UNTRACED_ACCESS))"


def imitate_rule(node: Node) -> None:
    """The helpers ignore PYTHONPATH, so the node gets its own version of a .pth file."""
    original = min(Path(sysconfig.get_path("purelib")).glob("*.pth"))
    line = f"import os; exec({Path(proc_mem_rule.__file__).read_text()!r}, dict(__name__='__main__'))"
    node.path_of("/tmp/rule.pth").write_text(f"{line}\n{original.read_text()}")
    node.run(["mount", "--bind", "/tmp/rule.pth", str(original)])
    assert node.run([sys.executable, "-I", "-c", PROBE]).stdout == "False\n"


@contextlib.contextmanager
def not_even_tracers(node: Node) -> Iterator[None]:
    (rule := node.path_of(proc_mem_rule.RULE_FILE)).write_text("never")
    try:
        yield
    finally:
        rule.unlink()


@pytest.fixture(scope="module")
def cluster(run_label: str) -> Iterator[Cluster]:
    with own_cluster(2, f"{run_label}-protected", start_daemon=False) as made:
        for node in made.nodes.values():
            configure(node, FIRST_POINTS_ONLY)
            imitate_rule(node)
        made.nodes[1].path_of(JOB[1]).write_bytes((PROGRAMS / "protected_pages.py").read_bytes())
        start_daemons(*made.nodes.values())
        wait_for_map(made)
        stay(*made.nodes.values())
        yield made


@pytest.mark.parametrize("mib", [0, 40])
def test_they_move_and_return_and_are_sent_once(home: Node, mib: int) -> None:
    with start(home, *JOB, str(mib), user="om") as job:
        for to in (2, "home"):
            report = request(home, "migrate", pid=job.pid, to=to)
            assert ask(job, "check") == "intact"
            assert report["bytes"] < (mib + 20) << 20
            assert bool(report["rounds"]) == bool(mib)
        assert report["in_place"]
    assert "no_page_stream" not in home.log()


@pytest.mark.slow
@pytest.mark.parametrize("title", ["vdso/differs", "terminals/leaders_children"])
def test_code_is_patched_at_an_arrival(cluster: Cluster, tmp_path: Path, title: str) -> None:
    groups = title.split("/")[:1]
    build(tmp_path, groups=groups)
    install(cluster.nodes[1], tmp_path)
    (row,) = chosen(all_rows(tmp_path, groups), [title])
    assert Run(cluster, row, "away, home").verdict() == Verdict("pass")


def test_they_are_saved_and_restarted(home: Node) -> None:
    with start(home, *JOB, "0", user="om") as job:
        home.run(["migrate", str(job.pid), "checkpoint", "/tmp/saved"], user="om")
        assert ask(job, "check") == "intact"
        job.kill()
        job.wait()
    restart = ["mosrun", "--restart", "/tmp/saved", "--force", "--new-input"]
    done = home.run(restart, user="om", data=b"check\n", check=False)
    assert (done.returncode, done.stdout) == (7, "intact\n"), done.stderr


def test_a_host_on_which_no_tracer_may_write_refuses_before_the_commit(cluster: Cluster, home: Node) -> None:
    with start(home, *JOB, "0", user="om") as job, not_even_tracers(cluster.nodes[2]):
        with pytest.raises(MosixError, match="force_override=ptrace"):
            migrate(home, job, 2)
        assert ask(job, "check") == "intact"


def test_the_doctor_finds_that_checkpoints_do_not_restart(home: Node) -> None:
    with not_even_tracers(home):
        done = home.run(["mosctl", "doctor", "--json", "1"], check=False)
    (finding,) = (one for one in json.loads(done.stdout)["data"]["findings"] if one["check"] == "checkpoint")
    assert (done.returncode, finding["state"]) == (1, "failed")
    assert "failed in restarting it" in finding["text"]
