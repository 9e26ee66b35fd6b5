"""Any name that Linux allows works in a job's program, arguments, folder and files, and stays text in every output."""

import contextlib
import json
import os
import random
import shutil
import signal
import sys
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.e2e.conftest import PYTHON, read_line
from tests.support.clusters import ask
from tests.support.odd_names import odd_name
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
USER, UID, HPC = "om", 1000, "/run/openmosix/hpc"
VIEW = """
import asyncio, json, pathlib, sys
from aiohttp.test_utils import TestClient, TestServer
from omprotocol.paths import Paths
from openmosixview.view import ViewState
from openmosixview.web_app import make_app
async def main():
    view = ViewState(Paths.from_environment(), pathlib.Path("/tmp/no-history"))
    async with TestClient(TestServer(make_app(view))) as client:
        await client.get("/", params={"token": view.sessions.new_token()})
        answers = {route: await client.get(route) for route in sys.argv[1:]}
        print(json.dumps({route: [one.status, (await one.read()).decode()] for route, one in answers.items()}))
asyncio.run(main())
"""


class NamedJob:
    """A folder with a link to Python, both called `name`."""

    def __init__(self, node: Node, parent: str, name: str) -> None:
        self.node, self.name, self.directory, self._turn = node, name, f"{parent}/{name}", 0
        self.path = node.path_of(self.directory)
        self.path.mkdir(parents=True)
        os.chown(self.path, UID, UID)
        (self.path / name).symlink_to(PYTHON)

    @contextlib.contextmanager
    def running(self, prefix: list[str], *arguments: str) -> Iterator[NodeProcess]:
        argv = [*prefix, f"./{self.name}", "/tmp/named_job.py", self.name, *arguments]
        with self.node.popen(argv, user=USER, stdout=PIPE, stderr=PIPE, directory=self.directory) as process:
            try:
                assert read_line(process) == "ready", process.communicate()
                yield process
            finally:
                (self.path / "end").touch()  # a restarted job outlives its command
                (self.path / f"ask-{self._turn}").touch()

    def sees(self) -> str:
        (self.path / f"ask-{self._turn}").touch()
        told, self._turn = self.path / f"told-{self._turn}", self._turn + 1
        self.node.wait_for(told.exists, "the job's answer")
        return told.read_text()


def text_of(node: Node, *argv: str, user: str | None = USER, status: int = 0) -> str:
    """Both outputs of a command, which must be UTF-8 without controls.  No piece of a name may begin a line."""
    with node.popen(list(argv), user=user, stdout=PIPE, stderr=PIPE) as process:
        output, errors = (part.decode() for part in process.communicate())
        assert process.wait() == status, (argv, output, errors)
    if "--json" in argv:
        json.loads(output)
    assert_text(output + errors)
    return output + errors


def assert_text(text: str) -> None:
    for line in text.split("\n"):
        assert line.isprintable(), text
        assert not line.startswith("X"), text
    assert "Traceback" not in text, text


def view_of(node: Node, *routes: str) -> list[dict]:
    answers = json.loads(node.run([sys.executable, "-c", VIEW, *routes]).stdout)
    assert {status for status, _ in answers.values()} == {200}, answers
    return [json.loads(body) for _, body in answers.values()]


def listed(job: NamedJob) -> dict:
    return next((one for one in ask(job.node, "checkpoint.list")["jobs"] if job.directory in one["path"]), {})


@pytest.mark.parametrize("seed", [0, *map(slow, range(1, 6))])
def test_a_job_with_odd_names_is_moved_shown_and_saved_at_a_shutdown(cluster: Cluster, seed: int) -> None:
    home, host, draw = cluster.nodes[1], cluster.nodes[2], random.Random(seed)
    job = NamedJob(home, f"/tmp/named-{seed}", odd_name(draw))
    saved, logs = f"{job.directory}/{job.name}.ckpt", [len(node.log()) for node in (home, host)]
    with job.running(["mosrun", "--checkpoint", saved]) as process:
        pid, at_home = str(process.pid), job.sees()
        assert home.wait_for(lambda: listed(job), "the job in the list")["path"] == saved
        text_of(home, "migrate", pid, "2")
        assert job.sees() == at_home

        assert text_of(home, "mps", "-o", "comm,pid", "-p", pid).split("\n")[1].split()[-2:] == [pid, "2"]
        assert json.loads(text_of(home, "mps", "--json", "-p", pid))["data"][0]["node"] == 2
        assert "\\x1b[31m" in text_of(home, "mosrun", "--list")
        for command in (["mps", "auxww"], ["mtop", "--once"], ["mosctl", "explain", pid], ["mosctl", "report"]):
            text_of(home, *command)
        assert text_of(host, "sh", "-c", f"cat {HPC}/remote/*/identity", user=None).count("\n") == 8
        jobs, one, _ = view_of(home, "/api/checkpoints", f"/api/processes/{pid}", "/api/timeline")
        assert (one["row"]["node"], "error" in one["explain"]) == (2, False)
        (command,) = (row["restart"] for row in jobs["jobs"] if row["path"] == saved)
        assert_text(command)
        assert home.run(["bash", "-c", f'set -- {command}; test "$3" = "$0"', saved]).returncode == 0

        assert f"shutdown.job_saved pid={pid} " in text_of(home, "omdiscd", "--save-jobs", user=None)
        process.send_signal(signal.SIGKILL)
        assert_text(process.communicate()[1].decode())
        assert listed(job)["state"] == "saved"
        text_of(home, "mosrun", "--inspect", saved)
        text_of(home, "omdiscd", "--restart-jobs", user=None)
        assert job.sees() == at_home
    home.wait_for(lambda: not listed(job), "its removal from the list")
    for node, start in zip((home, host), logs, strict=True):
        assert_text(node.log()[start:])


@pytest.mark.parametrize("seed", [0, *map(slow, range(1, 6))])
def test_a_reason_with_an_odd_name_stays_text(cluster: Cluster, seed: int) -> None:
    home, host = cluster.nodes[1], cluster.nodes[2]
    job, why = NamedJob(home, f"/tmp/unmovable-{seed}", odd_name(random.Random(seed))), "under two names"
    with job.running([], "unmovable") as process:
        pid = str(process.pid)
        assert why in text_of(home, "migrate", pid, "2", status=255)
        assert why in text_of(home, "migrate", "--json", pid, "2", status=255)
        assert why in text_of(home, "mosctl", "explain", pid)
        assert why in text_of(home, "mps", "--ominfo", "-p", pid)
        line = text_of(home, "cat", f"{HPC}/pid/{pid}/cantmove")
        assert (why in line, line.count("\n")) == (True, 1)
        for verb in ("cantmove", "process.get", "explain"):
            assert why in str(ask(home, verb, pid=process.pid))
        one, table = view_of(host, f"/api/processes/{pid}?home=1", "/api/processes?home=1&reasons=1&text=named_job")
        assert why in str(one["explain"])
        assert why in str(table["rows"])


@pytest.mark.parametrize("seed", [0, *map(slow, range(1, 6))])
def test_a_program_with_an_odd_name_starts_on_another_node(cluster: Cluster, seed: int) -> None:
    home = cluster.nodes[1]
    job = NamedJob(home, f"/tmp/started-{seed}", odd_name(random.Random(seed)))
    (job.path / job.name).unlink()
    shutil.copy(PYTHON, job.path / job.name)
    with job.running(["mosrun", "-2"]) as process:
        home.wait_for(lambda: ask(home, "where", pid=process.pid)["node"] == 2, "the job on node 2")
        away = job.sees()
        for command in (["mosctl", "explain", str(process.pid)], ["mosctl", "decisions"], ["mosctl", "report"]):
            text_of(home, *command)
        view_of(cluster.nodes[2], "/api/guests", "/api/drawn", "/api/timeline")
        text_of(home, "migrate", str(process.pid), "home")
        assert job.sees() == away
        assert away.startswith(ascii((os.fsencode(job.name)[:15] + b"\n",))[:-1])
