"""A checkpoint holds a job's own sockets, its files with two names, and its large outputs."""

import contextlib
import os
import shutil
import signal
from subprocess import TimeoutExpired

import pytest

from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.e2e.checkpoints import test_checkpoints
from tests.e2e.checkpoints.test_checkpoints import ALL_LINES, JOB, REFUSED, Desk, holding
from tests.e2e.conftest import PYTHON, read_line
from tests.support.disks import cover_tmp

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
desk, held = test_checkpoints.desk, test_checkpoints.held
LOW_LIMIT = "OPENMOSIX_CHECKPOINT_COPY_MB=10"


def start_python(desk: Desk, statements: str) -> NodeProcess:
    """Run the statements, and then wait for the end of the standard input."""
    script = f"from socket import *; import sys; {statements}; print('ready', flush=True); sys.stdin.read()"
    return desk.start(PYTHON, "-c", script, stdin=PIPE, until="ready")


def kill_at_second_wait(desk: Desk, job: NodeProcess) -> None:
    desk.allow(20)
    assert read_line(job) == "waiting 40"
    job.kill()
    job.wait()
    desk.allow(40)


def test_channels_within_a_job_keep_their_addresses_and_data(desk: Desk) -> None:
    sockets = "tcp", "tcp_6", "unix_path", "unix_abstract", "full_connection", "datagrams"
    job = desk.start(*JOB, *sockets, "named_pipes", "pseudo_terminal", "two_names")
    desk.end(job)
    shutil.rmtree(desk.path / "sockets")
    stranger = start_python(desk, "s = socket(AF_UNIX, SOCK_SEQPACKET); import os; s.bind('\\0' + os.getcwd())")
    assert f"socket @{desk.directory} is not available" in desk.restart(status=REFUSED).stderr
    assert not (desk.path / "sockets").exists()
    stranger.communicate()
    desk.allow(20)
    command = desk.start("mosrun", "--restart", "saved", until="waiting 40")
    desk.save(job.pid, "chkexit")
    assert command.wait() == -signal.SIGKILL
    desk.allow(40)
    assert (desk.restart().stderr, desk.output()) == ("", ALL_LINES)


@pytest.mark.slow
def test_a_restart_waits_for_the_ports_of_closed_connections(desk: Desk) -> None:
    job = desk.start(*JOB, "tcp", "full_connection")
    desk.save(job.pid, "checkpoint")
    desk.allow(20, 40)
    assert (job.wait(), desk.output()) == (7, ALL_LINES)
    command = desk.start("mosrun", "--restart", "saved", "--force", until="waiting 40")
    assert (command.wait(), desk.output()) == (7, ALL_LINES)


def test_a_connection_between_two_jobs_is_refused_at_both_ends(desk: Desk) -> None:
    server = start_python(desk, "s = create_server(('127.0.0.1', 4712))")
    client = start_python(desk, "s = create_connection(('127.0.0.1', 4712))")
    assert "has not accepted yet" in desk.save(server.pid, "checkpoint", status=255).stderr
    assert "leads out of the job, to port 4712" in desk.save(client.pid, "checkpoint", status=255).stderr


@pytest.mark.slow
def test_a_save_waits_for_a_worker_that_is_leaving(desk: Desk) -> None:
    job = desk.start(*JOB, "pool")
    worker = max(set(desk.processes()) - {job.pid})
    with holding(desk.node, "home-dumped") as reached:
        move = desk.start("migrate", str(worker), "2", until="")
        desk.node.wait_for(reached.exists, "the move")
        save = desk.start("migrate", str(job.pid), "checkpoint", "saved", until="")
        with pytest.raises(TimeoutExpired):
            save.wait(3)
    assert (move.wait(), save.wait()) == (0, 0), save.communicate()
    desk.allow(20, 40)
    assert (job.wait(), desk.output()) == (7, ALL_LINES)


def test_a_job_is_saved_although_its_children_end_during_each_survey(desk: Desk) -> None:
    loop = "until [ -e go-20 ]; do sleep 0.0$i; done"
    job = desk.start("sh", "-c", f"for i in $(seq 20 4 80); do {loop} & done; echo waiting 20; wait; exit 7")
    desk.end(job)
    assert "it ended with the checkpoint" in desk.run("mosrun", "--inspect", "saved").stdout


@pytest.mark.slow
def test_a_large_database_is_set_back_without_its_later_journal(desk: Desk) -> None:
    job = desk.start(*JOB, "large_database")
    warning = desk.run("env", LOW_LIMIT, "migrate", str(job.pid), "checkpoint", "saved").stderr
    assert all(words in warning for words in (f"{desk.directory}/large is not stored", "limit of 10 MiB"))
    assert desk.save(job.pid, "checkpoint").stderr == ""
    kill_at_second_wait(desk, job)
    assert "large-journal.after-checkpoint-1" in desk.restart("--force").stderr
    assert desk.output() == ALL_LINES


@pytest.mark.slow
@pytest.mark.parametrize("file_system", ["xfs", "btrfs"])
def test_a_reflink_takes_no_space_and_has_no_limit(home: Node, held: contextlib.ExitStack, file_system: str) -> None:
    def used_bytes() -> int:
        desk.run("sync", "--file-system", ".")
        return shutil.disk_usage(desk.path).used

    cover_tmp(home, file_system)
    held.callback(home.run, ["umount", "--lazy", "/tmp"])
    desk = Desk(home, "/tmp/reflinks", held)
    job = desk.start("env", LOW_LIMIT, *JOB, "large_database")
    before = used_bytes()
    assert desk.save(job.pid, "checkpoint").stderr == ""
    assert used_bytes() - before < os.path.getsize(desk.path / "large") < os.path.getsize(desk.path / "saved")
    kill_at_second_wait(desk, job)
    desk.restart("--force")
    assert desk.output() == ALL_LINES
