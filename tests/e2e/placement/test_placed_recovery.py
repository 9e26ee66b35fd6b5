"""A placed job whose host is lost starts anew at home, and ends as if it had run once."""

import contextlib
import json
import re
import shlex
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.process import PIPE, NodeProcess
from tests.support.clusters import wait_for_map
from tests.support.disks import RECOVERABLE, cover_tmp, shared_out
from tests.support.fault_lab import LEASE_S
from tests.support.placed_lab import SHELL, PlacedLab, placed_lab, processes_named, send_signal
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
SLEEP = ": > waits; until test -e go; do sleep 0.05; done"
BUSY = "until test -e go; do i=0; while [ $i -lt 20000 ]; do i=$((i + 1)); done; done"
COMPUTE = f": > waits; {BUSY}"


@pytest.fixture(scope="module", params=shared_out("xfs", RECOVERABLE))
def lab(run_label: str, request: pytest.FixtureRequest) -> Iterator[PlacedLab]:
    with placed_lab(f"{run_label}-placed-recovery", f"lease_s = {LEASE_S}\n") as made:
        cover_tmp(made.home, request.param)
        yield made


class Job:
    """A process that works in a directory of its own."""

    def __init__(self, lab: PlacedLab, process: NodeProcess, directory: Path) -> None:
        self._lab, self.process, self.directory = lab, process, directory

    def send(self, data: bytes) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(data)

    def until_waiting(self) -> None:
        self._lab.home.wait_for((self.directory / "waits").exists, "the job's wait")
        assert self._lab.is_placed(self.process.pid), self._lab.ask("explain", pid=self.process.pid)["text"]

    def until_recovered(self) -> None:
        self._lab.home.wait_for(lambda: not self._lab.is_placed(self.process.pid), "its recovery")
        assert self.process.poll() is None

    def until_explained(self, words: str) -> None:
        lab = self._lab
        lab.home.wait_for(lambda: words in " ".join(lab.ask("explain", pid=self.process.pid)["text"]), repr(words))

    def finish(self) -> tuple[int, bytes]:
        (self.directory / "go").touch()
        output, _ = self.process.communicate(b"", 60)
        return self.process.wait(), output

    def files(self) -> dict[str, str]:
        return {path.name: path.read_text() for path in self.directory.iterdir() if path.name not in ("waits", "go")}


@contextlib.contextmanager
def placed(lab: PlacedLab, script: str, before: str = ":", redirect: str = "", input_: bytes = b"") -> Iterator[Job]:
    """A placed shell that has reached its wait.  `before` runs at home, and `redirect` applies to the exec."""
    lab.wait_until_placing()
    directory = Path(tempfile.mkdtemp(dir=lab.home.path_of("/tmp")))
    directory.chmod(0o777)
    command = [SHELL, "-c", f'{before}; echo; read line; exec "$0" -c "$1" {redirect}', SHELL, script]
    with lab.home.popen(command, user="om", stdin=PIPE, stdout=PIPE, directory=f"/tmp/{directory.name}") as process:
        assert process.stdout is not None
        process.stdout.read(1)
        lab.ask("process.place", pid=process.pid, to=lab.host.number, program=SHELL)
        job = Job(lab, process, lab.home.path_of(f"/tmp/{directory.name}"))
        job.send(b"\n" + input_)
        try:
            job.until_waiting()
            yield job
        finally:
            process.kill()


def end_standing_jail(lab: PlacedLab) -> None:
    """The host's daemon then says that the jail is gone, as it does after a reboot.

    The FUSE proxy goes first, since a host that crashes does not close the files of its jobs.
    """
    for name, number in (
        ("om-standing", signal.SIGSTOP),
        ("om-files", signal.SIGKILL),
        ("om-standing", signal.SIGKILL),
    ):
        for pid in processes_named(lab.host, name):
            send_signal(lab.host, pid, number)


@contextlib.contextmanager
def cut_off(lab: PlacedLab) -> Iterator[None]:
    lab.host.link("down")
    try:
        yield
    finally:
        lab.host.link("up")
        wait_for_map(lab.cluster)


def test_files_input_and_output_are_those_of_one_run(lab: PlacedLab) -> None:
    script = f"read a; echo $a >> log; mv old new; rm gone; : > waits; echo out $a; {BUSY}; read b; echo $b; exit 7"
    with placed(lab, script, "echo 0 > log; echo old > old; echo > gone", input_=b"one\n") as job:
        job.until_explained("It would repeat")
        lab.home.wait_for(lambda: any(lab.home.path_of("/run/openmosix/away").iterdir()), "the usual deputy")
        end_standing_jail(lab)
        job.until_recovered()
        job.send(b"two\n")
        assert job.finish() == (7, b"out one\ntwo\n")
        assert job.files() == {"log": "0\none\n", "new": "old\n"}
        said = f"{job.process.pid} ({SHELL}) came home from 2: its host was lost"
        lab.home.wait_for(lambda: said in lab.home.run(["mosctl", "decisions"], user="om").stdout, "the cause")
        assert not lab.home.run(["setpriv", "--reuid", "1001", "mosctl", "decisions"]).stdout


@pytest.mark.slow
def test_inherited_offsets_and_signal_settings_are_those_of_the_exec(lab: PlacedLab) -> None:
    script = f"read a; echo $a; echo >&2; {SLEEP}; cat; grep ^SigIgn /proc/self/status"
    before = "seq 3 > in; exec 3< in 4> out; read first <&3; echo head >&4"
    before += "; trap '' USR1; grep ^SigIgn /proc/self/status > sig"
    with placed(lab, script, before, "<&3 >&4 2> /dev/null") as job:
        end_standing_jail(lab)
        job.until_recovered()
        assert job.finish() == (0, b"")
        assert job.files()["out"] == f"head\n2\n3\n{job.files()['sig']}"


@pytest.mark.slow
def test_a_job_whose_deputy_shows_a_later_program_starts_again(lab: PlacedLab) -> None:
    with placed(lab, f"echo once >> log; exec bash -c {shlex.quote(COMPUTE)}") as job:
        exe = lab.home.path_of(f"/proc/{job.process.pid}/exe")
        lab.home.wait_for(lambda: exe.readlink().name == "bash", "the later program")
        end_standing_jail(lab)
        job.until_recovered()
        assert job.finish() == (0, b"")
        assert job.files() == {"log": "once\n"}


@pytest.mark.slow
def test_a_job_that_locks_and_maps_its_own_new_files_is_recovered(lab: PlacedLab) -> None:
    program = (
        "import fcntl, mmap, os; notes, module = open('a.gcno', 'x'), open('m.gcm~', 'x+'); module.truncate(1); "
        "fcntl.lockf(notes, fcntl.LOCK_EX); pages = mmap.mmap(module.fileno(), 1); pages[:] = b'm'; pages.close(); "
        f"os.system({SLEEP!r}); notes.write('n'); os.unlink('cc1plus')"
    )
    with placed(lab, f"cp /usr/bin/python3 cc1plus; ./cc1plus -IS -c {shlex.quote(program)}") as job:
        end_standing_jail(lab)
        job.until_recovered()
        assert job.finish() == (0, b"")
        assert job.files() == {"a.gcno": "n", "m.gcm~": "m"}


@pytest.mark.slow
def test_a_jobserver_gets_its_token_back(lab: PlacedLab) -> None:
    lab.wait_until_placing()
    directory = Path(tempfile.mkdtemp(dir=lab.home.path_of("/tmp")))
    directory.chmod(0o777)
    (directory / "take").write_text("vec($in, 0, 1) = 1; select $in, undef, undef, undef; sysread STDIN, $_, 1; print")
    (directory / "job").write_text(
        "ends=${MAKEFLAGS##*auth=}; ends=${ends%% *}\n"
        f"eval 'token=$(perl take <&'${{ends%,*}}')'; {SLEEP}; eval 'printf $token >&'${{ends#*,}}\n"
    )
    (directory / "Makefile").write_text(f"all:\n\t+@echo $$$$; read line; exec {SHELL} job\n")
    style = ["--jobserver-style=pipe"] * ("--jobserver-style" in lab.home.run(["make", "--help"]).stdout)
    where = f"/tmp/{directory.name}"
    with lab.home.popen(
        ["make", "-j2", *style], user="om", stdin=PIPE, stdout=PIPE, stderr=PIPE, directory=where
    ) as make:
        assert make.stdout is not None
        pid, job = int(make.stdout.readline()), Job(lab, make, lab.home.path_of(where))
        lab.ask("process.place", pid=pid, to=lab.host.number, program=SHELL)
        job.send(b"\n")
        lab.home.wait_for((job.directory / "waits").exists, "the job's wait")
        assert lab.is_placed(pid)
        end_standing_jail(lab)
        lab.home.wait_for(lambda: not lab.is_placed(pid), "its recovery")
        (job.directory / "go").touch()
        assert make.communicate(b"", 60) == (b"", b"")  # make complains of a missing token
        assert make.wait() == 0


def test_a_host_that_was_cut_off_keeps_only_the_job_without_an_exact_point(lab: PlacedLab) -> None:
    script = f"echo 1 > log; {SLEEP}; echo 2 >> log"
    with placed(lab, script) as recovered, placed(lab, script) as waiting:
        assert waiting.files() == {"log": "1\n"}  # which makes its point inexact
        waiting.until_explained("would not be exact")
        with cut_off(lab):
            assert json.loads(lab.home.run(["mosctl", "recover", "--json", str(recovered.process.pid)]).stdout)
            assert not lab.is_placed(recovered.process.pid)
            assert lab.is_placed(waiting.process.pid)
        for job in (waiting, recovered):
            assert job.finish() == (0, b"")
            assert job.files() == {"log": "1\n2\n"}
    lab.host.wait_for(lambda: not processes_named(lab.host, Path(SHELL).name), "the end of the old body")


@pytest.mark.slow
def test_a_job_whose_lines_would_come_twice_waits_for_its_user(lab: PlacedLab) -> None:
    script = f"echo start >> log; echo done > result; {SLEEP}"
    with (
        placed(lab, script) as job,
        placed(lab, script, "export OPENMOSIX_INEXACT_RECOVERY=1") as consenting,
        placed(lab, script) as ended,
    ):
        for one in (job, consenting, ended):
            with (one.directory / "log").open("a") as log:
                log.write("other\n")
        end_standing_jail(lab)
        consenting.until_recovered()
        pid, log = str(job.process.pid), f"/tmp/{job.directory.name}/log"
        command = f"`mosctl recover --inexact {pid}`"
        lab.home.wait_for(lambda: command in lab.home.run(["mps"], user="om").stderr, "the advice of mps")
        ended.process.send_signal(signal.SIGTERM)
        assert (ended.process.wait(60), ended.files()["result"]) == (-signal.SIGTERM, "done\n")
        refused = lab.home.run(["mosctl", "recover", pid], user="om", check=False)
        assert (refused.returncode, log in refused.stderr, command in refused.stderr) == (255, True, True)
        assert lab.is_placed(job.process.pid)
        said = lab.home.run(["mosctl", "recover", "--inexact", pid], user="om").stdout.splitlines()
        assert said[1].startswith(f"  {log}: its last lines come twice")
        assert "goes on at home" in said[2]
        assert said[3] in lab.home.run(["mps"], user="om").stderr  # where its result is kept
        for one in (job, consenting):
            assert one.finish() == (0, b"")
            assert one.files() == {"log": "start\nother\nstart\n", "result": "done\n"}
        assert said[3] in lab.home.run(["mps", "--recovery"], user="om").stderr


@pytest.mark.slow
def test_a_job_whose_log_is_followed_is_recovered_exactly(lab: PlacedLab) -> None:
    script = ": > waits; i=0; until test -e go; do echo $i; i=$((i + 1)); sleep 0.05; done; echo $i lines"
    with placed(lab, script, redirect="> log") as job:
        log, sizes = job.directory / "log", [0]

        def has_come_at_once() -> bool:
            sizes.append(len(log.read_text().splitlines()))
            return sizes[-2:-1] * 4 == sizes[-5:-1] and sizes[-1] > sizes[-2] + 20

        lab.home.wait_for(has_come_at_once, "the lines that were held for a point")
        end_standing_jail(lab)
        job.until_recovered()
        assert job.finish() == (0, b"")
        *numbers, last = log.read_text().splitlines()
        assert (numbers, last) == ([*map(str, range(len(numbers)))], f"{len(numbers)} lines")


@pytest.mark.slow
def test_mostime_tells_of_a_waiting_job_and_of_kept_files(lab: PlacedLab) -> None:
    lab.wait_until_placing()
    where = lab.home.run(["mktemp", "-d"], user="om").stdout.strip()
    directory, script = lab.home.path_of(where), "echo $0 > $0; : > $0.waits; until test -e go; do sleep 0.05; done"
    jobs = f'mosrun -2 --inexact-recovery {SHELL} -c "$0" a & mosrun -2 {SHELL} -c "$0" b; wait'
    with lab.home.popen(["mostime", "sh", "-c", jobs, script], user="om", directory=where, stderr=PIPE) as mostime:
        lab.home.wait_for(lambda: len(list(directory.glob("*.waits"))) == 2, "both jobs")
        assert [(directory / name).read_text() for name in "ab"] == ["a\n", "b\n"]
        end_standing_jail(lab)
        (command,) = re.findall("`(.*)`", mostime.stderr.readline().decode())
        lab.home.run(command.split(), user="om")
        (directory / "go").touch()
        kept = re.findall(r"is kept in (\S+)", mostime.stderr.read().decode())
        assert mostime.wait() == 0
    assert {"a", "b"} <= {path.name for one in kept for path in lab.home.path_of(one + where).glob("*")}


@pytest.mark.parametrize("writer", [": > result", slow("(: > result)")], ids=["root", "child"])
def test_a_job_that_was_killed_during_an_outage_changes_no_file_afterwards(lab: PlacedLab, writer: str) -> None:
    busy = f"while :; do {writer}; done"
    with placed(lab, SLEEP) as other, placed(lab, f": > waits; {busy}") as job:
        with cut_off(lab):
            job.process.kill()
            assert job.process.wait() == -signal.SIGKILL
            if writer.startswith("("):  # its children may go on for as long as the host has to confirm the kill
                lab.home.wait_for(lambda: not lab.is_placed(job.process.pid), "the end of its children")
            (job.directory / "result").write_text("of the next run\n")
        assert other.finish() == (0, b"")
        lab.host.wait_for(lambda: not processes_named(lab.host, Path(SHELL).name), "the end of the body")
        assert job.files() == {"result": "of the next run\n"}


@pytest.mark.slow
def test_a_signal_ends_a_job_on_a_lost_host_and_its_files_stay(lab: PlacedLab) -> None:
    with placed(lab, f"echo done > result; {SLEEP}") as job, cut_off(lab):
        job.process.send_signal(signal.SIGTERM)
        assert job.process.wait(60) == -signal.SIGTERM
        assert job.files() == {"result": "done\n"}


def test_without_a_valid_point_it_is_killed_and_nothing_is_undone(lab: PlacedLab) -> None:
    cases = [
        (":", "test -d /mfs/here", "it has used /mfs"),
        (":", "echo question", "its output has been passed on"),
        ("export OPENMOSIX_NO_RECOVERY=1", ":", "recovery is switched off for it"),
    ]
    with contextlib.ExitStack() as stack:
        jobs = {
            why: stack.enter_context(placed(lab, f"echo 1 >> log; {script}; : > waits; read answer", before))
            for before, script, why in cases
        }
        for why, job in jobs.items():
            job.until_explained(f"It would be lost with node 2: {why}.")
        end_standing_jail(lab)
        for job in jobs.values():
            assert job.process.wait(60) == -signal.SIGKILL
            assert job.files() == {"log": "1\n"}


@pytest.mark.slow
def test_a_long_job_gets_a_new_point_where_it_is(run_label: str) -> None:
    script = f"echo 1 >> log; echo 1 >> /mfs/here/tmp/elsewhere; {SLEEP}; echo 2 >> log"
    with (
        placed_lab(f"{run_label}-placed-long", "point_interval_s = 5\n") as lab,
        placed(lab, f"exec 7> lock; flock -n 7; {SLEEP}") as holder,
        placed(lab, script) as job,
    ):
        job.until_explained("It would be lost")
        job.until_explained("It would repeat")
        assert lab.is_placed(job.process.pid)
        assert lab.home.run(["flock", "-n", f"/tmp/{holder.directory.name}/lock", "true"], check=False).returncode == 1
        end_standing_jail(lab)
        job.until_recovered()
        assert job.finish() == (0, b"")
        assert job.files() == {"log": "1\n2\n"}
        assert lab.host.path_of("/tmp/elsewhere").read_text() == "1\n"
