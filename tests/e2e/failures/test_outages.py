"""A reset or a cut between home and host costs time, never a job."""

import hashlib
import json
import random
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.e2e.conftest import PROGRAMS, ask, migrate, start
from tests.support.clusters import configure, own_cluster
from tests.support.fault_lab import PYTHON, FaultLab, Program, resetting

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@pytest.fixture(scope="module")
def lab_of_outages(run_label: str) -> Iterator[FaultLab]:
    with own_cluster(2, f"{run_label}-outages", start_daemon=False) as cluster:
        configure(cluster.nodes[1], "[migration]\nlease_s = 2\n")
        cluster.nodes[1].path_of("/tmp/traffic.py").write_bytes((PROGRAMS / "traffic.py").read_bytes())
        yield FaultLab(cluster)


@pytest.fixture
def lab(lab_of_outages: FaultLab) -> Iterator[FaultLab]:
    yield lab_of_outages
    lab_of_outages.host.link("up")
    lab_of_outages.wait_clean()
    lab_of_outages.wait_for_map()


def is_waiting(home: Node, pid: int) -> bool:
    (row,) = json.loads(home.run(["mps", "--json", "-p", str(pid)]).stdout)["data"]
    return row["waiting"]


def reset_once(node: Node) -> None:
    with resetting(node) as count:
        node.wait_for(lambda: count() > 4, "some resets")


class PipeTraffic:
    """Feeds random bytes to a process and collects its output."""

    def __init__(self, process: NodeProcess, threads: ThreadPoolExecutor) -> None:
        self._process = process
        self._stop = threading.Event()
        self.received_bytes = 0
        self._sent, self._received = threads.submit(self._send), threads.submit(self._receive)

    def _send(self) -> str:
        digest, source = hashlib.sha256(), random.Random(1)
        with self._process.stdin as pipe:
            pipe.write(b"!")
            while not self._stop.is_set():
                digest.update(data := source.randbytes(4096))  # PIPE_BUF: written whole
                pipe.write(data)
        return digest.hexdigest()

    def _receive(self) -> str:
        digest = hashlib.sha256()
        while data := self._process.stdout.read(1 << 16):
            digest.update(data)
            self.received_bytes += len(data)
        return digest.hexdigest()

    def arrived_whole(self) -> bool:
        self._stop.set()
        return self._sent.result(60) == self._received.result(60)


def test_no_byte_of_heavy_traffic_is_lost_or_repeated(lab: FaultLab) -> None:
    home, host, log = lab.home, lab.host, lab.home.path_of("/tmp/traffic.log")

    def flows() -> None:
        piped, logged = traffic.received_bytes + (1 << 20), log.stat().st_size + 20
        home.wait_for(lambda: traffic.received_bytes > piped and log.stat().st_size > logged, "more traffic")

    with ThreadPoolExecutor(2) as threads, start(home, PYTHON, "/tmp/traffic.py", "/tmp/traffic", user="om") as process:
        migrate(home, process, 2, "om")
        traffic = PipeTraffic(process, threads)
        home.wait_for(log.exists, "the first block")
        for node in (host, home, host):
            flows()
            reset_once(node)
        flows()
        host.link("down")
        home.wait_for(lambda: is_waiting(home, process.pid), "the mark in mps")
        assert f"process {process.pid} is waiting: its host, node 2," in home.run(["mps", "-e"]).stderr
        explained = home.run(["mosctl", "explain", str(process.pid)]).stdout
        assert "is waiting for node 2, which cannot be reached" in explained
        assert "killed there in 23 h 59 min" in explained
        assert "cannot be reached" in home.run(["migrate", str(process.pid), "home"], check=False).stderr
        host.link("up")
        flows()
        assert not is_waiting(home, process.pid)
        assert traffic.arrived_whole()
        assert process.wait() == 7, home.path_of("/tmp/stderr-om").read_text()
    numbers = log.read_text().split()
    assert numbers == [str(number) for number in range(len(numbers))]


LAST_WORDS = """
import os, sys, time
log = open("/tmp/last-words", "w")
print("ready", flush=True)
sys.stdin.readline()
print("leaving", flush=True)
time.sleep(1)
log.write("the end"), log.flush()
print("gone", flush=True)
os._exit(7)
"""


@pytest.mark.slow
def test_a_job_that_ends_during_an_outage_delivers_output_and_status(lab: FaultLab) -> None:
    with start(lab.home, PYTHON, "-c", LAST_WORDS, stdin=PIPE) as process:
        migrate(lab.home, process, 2)
        process.stdin.write(b"\n")
        assert process.stdout.readline() == b"leaving\n"
        with resetting(lab.host):
            lab.home.wait_for(lambda: process.poll() is not None or is_waiting(lab.home, process.pid), "the outage")
        assert process.communicate()[0] == b"gone\n"
        assert process.returncode == 7
    assert lab.home.path_of("/tmp/last-words").read_text() == "the end"


@pytest.mark.slow
def test_a_child_that_was_forked_just_before_an_outage_is_listed_as_waiting(lab: FaultLab) -> None:
    """Its host has not yet reported its usage."""
    with start(lab.home, "sh", "-c", "echo ready; read _; sh -c 'echo $$; exec cat'; exit") as process:
        migrate(lab.home, process, 2)
        child = int(ask(process, ""))
        with resetting(lab.host):
            lab.home.wait_for(lambda: is_waiting(lab.home, process.pid), "the outage")
            assert is_waiting(lab.home, child)
        process.stdin.close()
        assert process.wait() == 0


@pytest.mark.slow
def test_a_kill_at_home_ends_the_job_at_once_and_its_guest_after_the_outage(lab: FaultLab) -> None:
    with Program(lab, "killed") as program:
        assert program.move().result().returncode == 0
        with resetting(lab.host):
            lab.home.wait_for(lambda: is_waiting(lab.home, program.pid), "the outage")
            program.process.send_signal(signal.SIGKILL)
            program.was_killed()
            lab.home.wait_for(lambda: not lab.traces(lab.home), "the end of its shim")
            assert lab.traces(lab.host)
