"""An ordinary user saves real jobs to a file, and restarts them."""

import contextlib
import fcntl
import hashlib
import itertools
import json
import os
import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

import pytest
from msgspec.structs import replace

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.reader import decode_job
from migrated.core.msgpack_paths import encode
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NULL, PIPE, TERMINAL, NodeProcess
from tests.e2e.conftest import PYTHON, migrate, read_line, status_field
from tests.support.clusters import ask as request
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
USER, UID, REFUSED = "om", 1000, 125
JOB = [PYTHON, "/tmp/saved_job.py"]
ALL_LINES = "".join(f"{number}\n" for number in range(60))
TRACER = (
    "import ctypes, sys; print(ctypes.CDLL(None).ptrace(0x4206, int(sys.argv[1]), 0, 0), flush=True); sys.stdin.read()"
)
_numbers = itertools.count()


class Desk:
    """The user's directory on one node, and the programs started in it."""

    def __init__(self, node: Node, directory: str, held: contextlib.ExitStack) -> None:
        self.node, self.directory, self._held = node, directory, held
        self.path = node.path_of(directory)
        self.path.mkdir()
        os.chown(self.path, UID, UID)

    def start(self, *argv: str, stdin: str = NULL, until: str = "waiting 20") -> NodeProcess:
        process = self.node.popen(
            list(argv), user=USER, stdin=stdin, stdout=PIPE, stderr=PIPE, directory=self.directory
        )
        self._held.enter_context(process)
        self._held.callback(self.allow, 20, 40)  # a restarted job would outlive its command
        if until:
            assert read_line(process) == until, process.communicate()
        return process

    def run(self, *argv: str, status: int = 0) -> CompletedProcess[str]:
        done = self.node.run(list(argv), user=USER, directory=self.directory, check=False)
        assert done.returncode == status, done
        return done

    def save(self, pid: int, how: str, status: int = 0) -> CompletedProcess[str]:
        return self.run("migrate", str(pid), how, "saved", status=status)

    def end(self, job: NodeProcess) -> None:
        """Save the job with chkexit, and wait until its ids are free."""
        self.save(job.pid, "chkexit")
        assert job.wait() == -signal.SIGKILL
        self.node.wait_for(lambda: not self.processes(), "the end of its children")

    def restart(self, *options: str, status: int = 7) -> CompletedProcess[str]:
        return self.run("mosrun", "--restart", "saved", *options, status=status)

    def allow(self, *steps: int) -> None:
        for step in steps:
            (self.path / f"go-{step}").touch()

    def processes(self) -> list[int]:
        """Those that work in this directory."""
        found = []
        for entry in self.node.path_of("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                found += [int(entry.name)] * (os.readlink(entry / "cwd") == self.directory)
        return found

    def contents(self) -> dict[str, bytes]:
        return {path.name: hashlib.sha256(path.read_bytes()).digest() for path in self.path.iterdir()}

    def listed(self) -> dict[str, Any]:
        """Its entry in the user's list of jobs; empty if there is none."""
        jobs = json.loads(self.run("mosrun", "--list", "--json").stdout)["data"]["jobs"]
        return next((job for job in jobs if job["path"] == f"{self.directory}/saved"), {})

    def saver(self) -> int:
        """Waits until the daemon knows it."""

        def find() -> int:
            records = self.node.path_of("/var/lib/openmosix/checkpoints").glob("*.json")
            jobs = (json.loads(record.read_text()) for record in records)
            (job,) = (job for job in jobs if job["path"] == f"{self.directory}/saved")
            return job["saver_pid"] if job["saver_pid"] in self.node.processes() else 0

        return int(self.node.wait_for(find, "its saver"))

    def output(self) -> str:
        return (self.path / "out").read_text()


@contextlib.contextmanager
def holding(node: Node, step: str) -> Iterator[Path]:
    """Hold every shim at a fault point.  Yields the file that gets the PID of one that has reached it."""
    points = node.path_of("/run/openmosix/fault-points")
    points.mkdir(exist_ok=True)
    hold, reached = points / step, points / f"{step}.reached"
    hold.touch()
    try:
        yield reached
    finally:
        hold.unlink()
        reached.unlink(missing_ok=True)


@pytest.fixture
def held() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def desk(home: Node, held: contextlib.ExitStack) -> Desk:
    return Desk(home, f"/tmp/desk-{next(_numbers)}", held)


def edit_job(path: Path, change: object) -> None:
    """Rewrite the JOB frame, with valid checksums."""
    assert callable(change)
    with path.open("r+b") as file:
        old = list(frames.read_frames(file))
        change(job := decode_job(old[1]))
        file.seek(0)
        out = frames.FrameWriter(file.write)
        for frame in old:
            out.add(frame.tag, encode(job) if frame.tag == frames.JOB else frame.payload)
        out.add(frames.END)
        file.truncate()


def test_a_job_with_every_kind_of_state_is_restarted_twice(desk: Desk) -> None:
    job = desk.start(*JOB, "pool", "threads", "clocks", "nameless", "zombie", "unread", "events", "database", "lock")
    desk.end(job)
    facts = json.loads(desk.run("mosrun", "--inspect", "saved", "--json").stdout)["data"]
    assert (facts["pid"], facts["processes"], facts["fate"], facts["doubts"]) == (job.pid, 3, "ended", [])
    assert (desk.path / "saved").stat().st_mode & 0o777 == 0o600
    desk.allow(20)
    command = desk.start("mosrun", "--restart", "saved", until="waiting 40")
    assert "the job of an earlier restart is still there" in desk.restart("--force", status=REFUSED).stderr
    desk.save(job.pid, "chkexit")
    assert (command.communicate()[1], command.wait()) == (b"", -signal.SIGKILL)
    desk.node.wait_for(lambda: not desk.processes(), "the end of its children")
    desk.allow(40)
    assert desk.restart().stderr == ""
    assert desk.output() == ALL_LINES


def test_a_job_that_ran_on_needs_force_and_keeps_what_is_set_back(desk: Desk) -> None:
    job = desk.start(*JOB, "database", "reopened", "lock")
    migrate(desk.node, job, 2)
    desk.save(job.pid, "checkpoint")
    assert request(desk.node, "where", pid=job.pid)["node"] == 2
    assert f"still there, as process {job.pid}" in desk.restart("--force", status=REFUSED).stderr
    desk.allow(20, 40)
    assert (job.wait(), desk.output()) == (7, ALL_LINES)
    before = desk.contents()
    refusal = desk.restart(status=REFUSED).stderr
    assert all(word in refusal for word in ("--force", f"{desk.directory}/reopened", f"{desk.directory}/out"))
    with (desk.path / "lock").open() as lock:
        desk.node.wait_for(lambda: not request(desk.node, "away")["away"], "the end of its shim")
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert "another process holds its lock" in desk.restart("--force", status=REFUSED).stderr
    assert desk.contents() == before
    (folder,) = re.findall(r"the rest is in (\S+)/out.after-checkpoint-1", desk.restart("--force").stderr)
    assert (desk.output(), desk.contents().keys()) == (ALL_LINES, before.keys())
    assert folder.startswith("/home/user/.local/state/openmosix/")
    aside = desk.node.path_of(folder)
    assert (aside / "out.after-checkpoint-1").read_text() == ALL_LINES[ALL_LINES.index("20") :]
    assert hashlib.sha256((aside / "base.after-checkpoint-1").read_bytes()).digest() == before["base"]


def test_a_restart_on_another_node_with_other_clocks_and_a_new_program(
    desk: Desk, cluster: Cluster, held: contextlib.ExitStack
) -> None:
    shutil.copy(os.path.realpath(PYTHON), desk.path / "python")
    (desk.path / "input").write_bytes(bytes(range(60)))
    later = ["unshare", "--time", "--monotonic=9000000", "--boottime=9000000", "--fork"]
    as_user = ["setpriv", f"--reuid={UID}", f"--regid={UID}", "--init-groups"]
    argv = [*later, *as_user, "./python", JOB[1], "clocks", "source"]
    parent = held.enter_context(desk.node.popen(argv, stdin=NULL, stdout=PIPE, stderr=PIPE, directory=desk.directory))
    assert read_line(parent) == "waiting 20"
    (pid,) = set(desk.processes()) - {parent.pid}
    desk.save(pid, "chkexit")
    other = Desk(cluster.nodes[3], desk.directory, held)
    for name in ("saved", "out", "input"):
        shutil.copy(desk.path / name, other.path)
        os.chown(other.path / name, UID, UID)
    shutil.copy("/bin/true", other.path / "python")
    other.allow(20, 40)
    (other.path / "input").write_bytes(bytes(60))
    assert "input has changed" in other.restart("--force", status=REFUSED).stderr
    (other.path / "input").write_bytes(bytes(range(60)))
    assert f"stored copies of {desk.directory}/python" in other.restart().stderr
    assert other.output() == ALL_LINES
    assert "has been restarted from it before" in other.restart(status=REFUSED).stderr


@pytest.mark.slow
def test_a_job_whose_pid_is_taken_keeps_it_and_can_be_saved_again(desk: Desk, held: contextlib.ExitStack) -> None:
    job = desk.start(*JOB, "clocks", "pool", "lock")
    desk.end(job)
    take = f"echo {job.pid - 1} > /proc/sys/kernel/ns_last_pid; exec 3<&0; cat <&3 & echo $!; wait"
    taker = held.enter_context(desk.node.popen(["sh", "-c", take], stdin=PIPE, stdout=PIPE))
    read_line(taker)
    desk.allow(20)
    command = desk.start("mosrun", "--restart", "saved", until="waiting 40")
    desk.save(min(set(desk.processes()) - {command.pid}), "chkexit")
    assert b"PID namespace of its own" in command.communicate()[1]
    taker.communicate()
    desk.allow(40)
    desk.restart()
    assert desk.output() == ALL_LINES


def test_a_pipeline_is_saved_periodically(desk: Desk) -> None:
    script = f"seq 300000 | gzip | ({' '.join(JOB)} </dev/null >&3; gunzip) | sha256sum >sum; exit 3"
    job = desk.start("mosrun", "--checkpoint", "saved", "--every", "1", "--json", "sh", "-c", f"exec 3>&1; {script}")

    def has_the_wait() -> bool:
        saved = desk.path / "saved"
        return saved.exists() and b"waiting 20" in saved.read_bytes()

    desk.node.wait_for(has_the_wait, "a checkpoint")
    os.kill(job.host_pid, signal.SIGKILL)
    desk.node.run(["kill", "-KILL", *map(str, desk.processes())], check=False)
    desk.node.wait_for(lambda: not desk.processes(), "its end")
    said = [json.loads(line) for line in job.communicate()[1].splitlines() if line[:1] == b"{"]  # by the saver
    assert any(one["kind"] == "checkpoint" and one["data"]["pid"] == job.pid for one in said), said
    assert "exists" in desk.run("mosrun", "--checkpoint", "saved", "true", status=REFUSED).stderr
    desk.allow(20, 40)
    assert json.loads(desk.restart("--json", status=REFUSED).stdout)["data"]["code"] == "inexact"
    restarted = json.loads(desk.restart("--force", "--json", status=3).stderr.splitlines()[0])  # saves follow
    assert (restarted["kind"], restarted["data"]["command"]) == ("restart", "sh")
    numbers = "".join(f"{number}\n" for number in range(1, 300001))
    assert (desk.path / "sum").read_text().split()[0] == hashlib.sha256(numbers.encode()).hexdigest()


@pytest.mark.slow
def test_input_from_outside_needs_consent_and_signals_reach_the_job(desk: Desk) -> None:
    job = desk.start("sh", "-c", "echo waiting 20; exec cat", stdin=PIPE)
    assert "whose data its end would lose" in desk.save(job.pid, "chkexit", status=255).stderr
    assert "--new-input" in desk.save(job.pid, "chkstop").stderr
    desk.node.wait_for(lambda: status_field(desk.node, job, "State")[0] == "T", "its stop")
    job.kill()
    job.wait()
    assert "--new-input" in desk.restart("--force", status=REFUSED).stderr
    command = desk.start("mosrun", "--restart", "saved", "--force", "--new-input", stdin=PIPE, until="")
    assert command.stdin is not None
    command.stdin.write(b"new\n")
    assert read_line(command) == "new"
    desk.run("migrate", str(job.pid), "2")
    command.stdin.write(b"away\n")
    assert read_line(command) == "away"
    command.send_signal(signal.SIGUSR1)
    assert command.wait() == -signal.SIGUSR1
    assert not desk.processes()


def test_a_restart_on_a_terminal_shows_its_progress_and_passes_on_ctrl_c(desk: Desk) -> None:
    desk.end(desk.start("sh", "-c", "trap 'echo caught; exit 5' INT; echo waiting 20; while :; do sleep 1; done"))
    on_terminal = {"stdin": TERMINAL, "stdout": TERMINAL, "stderr": TERMINAL}
    with desk.node.popen(["mosrun", "--restart", "saved"], user=USER, directory=desk.directory, **on_terminal) as run:

        def read_until(words: bytes) -> bytes:
            seen = b""
            while words not in seen:
                seen += os.read(run.terminal, 4096)
            return seen

        assert b"\rrestore " in read_until(b"the job goes on as process")
        os.write(run.terminal, b"\x03")
        read_until(b"caught")
        assert run.wait() == 5


@pytest.mark.slow
def test_memory_that_changes_during_a_periodic_save_is_stored_as_it_was_last(desk: Desk) -> None:
    job = desk.start(*JOB, "large")
    with holding(desk.node, "home-saved-early") as reached:
        command = desk.start("migrate", str(job.pid), "checkpoint", "saved", until="")
        desk.node.wait_for(reached.exists, "the end of the rounds")
        desk.allow(20)
        assert read_line(job) == "waiting 40"
    assert command.wait() == 0, command.communicate()
    desk.allow(40)
    assert job.wait() == 7
    with (desk.path / "saved").open("r+b") as file:
        last = max(one.offset for one in frames.read_frames(file) if one.tag == frames.PAGES) + frames.PLACE.size
        byte = os.pread(file.fileno(), 1, last)
        os.pwrite(file.fileno(), bytes([byte[0] ^ 1]), last)
        before = desk.contents()
        assert "wrong checksum" in desk.restart("--force", status=REFUSED).stderr
        assert desk.contents() == before
        os.pwrite(file.fileno(), byte, last)
    desk.node.wait_for(lambda: not desk.processes(), "the end of its deputy")
    desk.restart("--force")
    assert desk.output() == ALL_LINES


def test_a_failed_save_harms_neither_the_job_nor_the_previous_file(desk: Desk) -> None:
    job = desk.start(*JOB, "threads", "clocks")
    assert "is not a checkpoint" in desk.run("migrate", str(job.pid), "chkexit", "out", status=255).stderr
    desk.save(job.pid, "checkpoint")
    before = desk.contents()
    full = desk.run("prlimit", "--fsize=100000", "migrate", str(job.pid), "chkexit", "saved", status=255)
    assert "was not saved, and runs on: File too large" in full.stderr
    control = desk.node.path_of(f"/run/openmosix/away/{job.pid}/control")
    for victim in ("shim", "command"):
        desk.node.wait_for(lambda: not control.exists(), "the end of the shim")
        with holding(desk.node, "home-saving") as reached:
            command = desk.start("migrate", str(job.pid), "chkexit", "saved", until="")
            desk.node.wait_for(reached.exists, "the frozen job")
            if victim == "shim":
                desk.node.run(["kill", "-KILL", reached.read_text()])
            else:
                command.kill()
                command.wait()
        assert command.wait() != 0
        desk.node.wait_for(lambda: desk.processes() == [job.pid], "the end of the writer")
        assert desk.contents() == before
    desk.allow(20, 40)
    assert (job.wait(), desk.output()) == (7, ALL_LINES)


def test_what_cannot_be_saved_is_refused(desk: Desk) -> None:
    job = desk.start(*JOB, "listener")
    assert "is a network socket" in desk.save(job.pid, "chkexit", status=255).stderr
    by_root = desk.node.run(["migrate", str(job.pid), "chkexit", "/tmp/by-root"], check=False)
    assert "only that user can save it" in by_root.stderr
    desk.allow(20, 40)
    assert (job.wait(), desk.output()) == (7, ALL_LINES)
    assert not (desk.path / "saved").exists()


def test_a_restart_gives_no_right_that_its_caller_lacks(desk: Desk) -> None:
    job = desk.start(
        "sh", "-c", "echo waiting 20; until [ -e go-20 ]; do :; done; cat /proc/$$/status; nice; ulimit -Hn"
    )
    confined = ("setpriv", "--no-new-privs")
    assert "no_new_privs" in desk.run(*confined, "migrate", str(job.pid), "checkpoint", status=255).stderr
    desk.end(job)
    desk.allow(20)
    assert "no_new_privs" in desk.run(*confined, "mosrun", "--restart", "saved", status=REFUSED).stderr
    by_root = desk.node.run(["mosrun", "--restart", f"{desk.directory}/saved"], check=False)
    assert "belongs to another user" in by_root.stderr

    def as_root(saved) -> None:
        (thread,) = saved.states[0].threads
        thread.rights = replace(thread.rights, uids=(0,) * 4, gids=(0,) * 4, permitted=1 << 21, effective=1 << 21)

    edit_job(desk.path / "saved", as_root)
    lines = desk.run("nice", "-n", "19", "prlimit", "--nofile=200", "mosrun", "--restart", "saved").stdout.splitlines()
    assert {"Uid:\t1000\t1000\t1000\t1000", "CapPrm:\t0000000000000000"} <= set(lines)
    assert lines[-2:] == ["19", "200"]


@pytest.mark.parametrize("is_repeated", [False, slow(True)])
def test_a_job_goes_on_after_a_shutdown(desk: Desk, is_repeated: bool) -> None:
    node, log = desk.node, desk.path / "saved.out"
    script = desk.start("sh", "-c", f"mosrun --checkpoint saved {' '.join(JOB)} threads reopened; touch next-step")
    desk.saver()
    pid = desk.listed()["pid"]
    desk.run("migrate", str(pid), "2")
    node.kill_daemon(signal.SIGTERM)
    node.start_daemon()
    node.run(["omdiscd", "--restart-jobs"])
    assert not (desk.path / "saved").exists()
    assert f"shutdown.job_saved pid={pid} uid={UID} " in node.run(["omdiscd", "--save-jobs"]).stderr
    script.send_signal(signal.SIGTERM)
    assert (script.wait(), desk.listed()["state"]) == (-signal.SIGTERM, "saved")
    assert not (desk.path / "next-step").exists()

    node.wait_for(lambda: pid not in node.processes(), "its free id")
    desk.allow(20)
    node.run(["omdiscd", "--restart-jobs"])
    node.wait_for(lambda: "waiting 40" in log.read_text(), "its restart")
    desk.saver()
    listed = desk.listed()
    assert (listed["state"], listed["every_s"]) == ("running", 3600)
    assert node.path_of(f"/proc/{listed['pid']}").stat().st_uid == log.stat().st_uid == UID
    if is_repeated:
        node.run(["omdiscd", "--save-jobs"])
        node.run(["omdiscd", "--restart-jobs"])
    desk.allow(40)
    node.wait_for(lambda: "has ended with status 7" in log.read_text(), "its end")
    assert (desk.output(), (desk.path / "reopened").read_text()) == (ALL_LINES, "line\n" * 60)
    node.wait_for(lambda: not desk.listed(), "its removal from the list")


@pytest.mark.slow
def test_a_batch_job_is_saved_at_a_shutdown_and_left_to_its_queue(desk: Desk) -> None:
    job = desk.start("env", "SLURM_JOB_ID=1", "mosrun", "--checkpoint", "saved", *JOB)
    desk.saver()
    desk.node.run(["omdiscd", "--save-jobs"])
    assert job.wait() == -signal.SIGKILL
    said = desk.node.run(["omdiscd", "--restart-jobs"]).stderr
    assert ("boot.batch_job_left" in said, "boot.restarting" in said) == (True, False)
    assert "restarts no batch job" in desk.listed()["problem"]

    desk.allow(20)
    both = [desk.start("mosrun", "--restart", "saved", until="") for _ in range(2)]
    (loser,) = desk.node.wait_for(lambda: [one for one in both if one.poll() is not None], "a refusal")
    assert (loser.wait(), b"still there" in loser.communicate()[1]) == (REFUSED, True)
    desk.allow(40)
    assert (sorted(one.wait() for one in both), desk.output()) == ([7, REFUSED], ALL_LINES)


@pytest.mark.slow
def test_a_job_whose_end_cannot_be_hidden_runs_on_and_its_user_is_told(desk: Desk, held: contextlib.ExitStack) -> None:
    job = desk.start("sh", "-c", f"mosrun --checkpoint saved {' '.join(JOB)}; exit $?")
    desk.saver()
    pid = desk.listed()["pid"]
    with holding(desk.node, "home-saved") as reached:
        shutdown = held.enter_context(desk.node.popen(["omdiscd", "--save-jobs"], stdin=NULL, stderr=PIPE))
        desk.node.wait_for(reached.exists, "the stored checkpoint")
        assert "a save is not over" in desk.restart("--force", status=REFUSED).stderr
        tracer = held.enter_context(desk.node.popen([PYTHON, "-c", TRACER, str(pid)], stdin=PIPE, stdout=PIPE))
        assert read_line(tracer) == "0"
    why = "its end cannot be hidden from its parent"
    assert (why in shutdown.communicate()[1].decode(), shutdown.wait()) == (True, 1)
    assert why in desk.listed()["problem"]
    tracer.communicate()
    desk.allow(20, 40)
    assert why in job.communicate()[1].decode()
    assert (job.wait(), desk.output()) == (7, ALL_LINES)
    assert "--force" in desk.restart(status=REFUSED).stderr


@pytest.mark.slow
def test_a_job_that_a_shutdown_cannot_end_is_listed_but_not_restarted(desk: Desk) -> None:
    job = desk.start("mosrun", "--checkpoint", "saved", *JOB, stdin=PIPE)
    saver = desk.saver()
    refused = desk.node.run(["omdiscd", "--save-jobs", "5m"], check=False)
    assert (refused.returncode, job.poll()) == (1, None)
    assert "shutdown.job_not_saved" in refused.stderr
    assert "whose data its end would lose" in refused.stderr
    desk.node.run(["kill", "-STOP", str(saver)])
    assert "has not answered" in desk.node.run(["omdiscd", "--save-jobs", "1"], check=False).stderr

    desk.node.run(["kill", "-KILL", str(saver), str(job.pid)])  # as by a power cut
    job.communicate()
    assert "boot.restarting" not in desk.node.run(["omdiscd", "--restart-jobs"]).stderr
    assert desk.listed()["state"] == "interrupted"
    assert f"{desk.directory}/saved\n" in desk.run("mosrun", "--list").stdout
    assert desk.directory not in desk.node.run(["runuser", "-u", "nobody", "--", "mosrun", "--list"]).stdout
    desk.allow(20, 40)
    desk.restart("--force", "--new-input")
    assert (desk.output(), desk.listed()) == (ALL_LINES, {})


def test_a_confined_job_is_not_restarted_outside_its_confinement(desk: Desk) -> None:
    job = desk.start("setpriv", "--no-new-privs", "mosrun", "--checkpoint", "saved", *JOB)
    desk.saver()
    assert "no_new_privs" in desk.node.run(["omdiscd", "--save-jobs"], check=False).stderr
    assert (desk.listed()["state"], job.poll()) == ("running", None)
