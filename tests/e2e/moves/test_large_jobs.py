"""Jobs with many threads, mapped files and so on move, and those past a limit are refused before the freeze."""

import contextlib
import shutil
from collections.abc import Iterator

import pytest

from bench import sizes_job
from migrated.survey.size_limits import PIPES_MAX
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, start
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@contextlib.contextmanager
def job_of(home: Node, kind: str, count: int) -> Iterator[NodeProcess]:
    shutil.copy(sizes_job.__file__, home.path_of("/tmp/sizes_job.py"))
    script = f"cd $(mktemp -d); exec {PYTHON} /tmp/sizes_job.py {kind} {count}"
    with start(home, "sh", "-c", script, user="om") as job:
        yield job


def where(home: Node, job: NodeProcess) -> str:
    return home.path_of(f"/run/openmosix/hpc/pid/{job.pid}/where").read_text().strip()


@pytest.mark.parametrize(("kind", "count"), [slow("thread", 300), ("mapped_file", 200), slow("pipe", PIPES_MAX - 8)])
def test_a_large_job_moves_and_comes_home(home: Node, kind: str, count: int) -> None:
    with job_of(home, kind, count) as job:
        assert ask(job, "") == "ok"
        home.run(["migrate", str(job.pid), "2"])
        assert (ask(job, ""), where(home, job)) == ("ok", "2")
        home.run(["migrate", str(job.pid), "home"])
        assert ask(job, "") == "ok"


def test_a_job_past_a_limit_is_refused_by_the_survey(home: Node) -> None:
    with job_of(home, "pipe", PIPES_MAX + 1) as job:
        assert ask(job, "") == "ok"
        refusal = f"pipes, and at most {PIPES_MAX} can move"
        assert refusal in home.path_of(f"/run/openmosix/hpc/pid/{job.pid}/cantmove").read_text()
        assert refusal in home.run(["migrate", str(job.pid), "2"], check=False).stderr
        assert ask(job, "") == "ok"
