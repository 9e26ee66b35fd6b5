"""GCC in a compiler jail: what a warm job costs, and that it ends with the object of a run at home whatever happens."""

import contextlib
import os
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from bench.counts import probes
from bench.counts.meter import helpers_of
from migrated.jail.standing.standing_jail import FORGET_AFTER_JOBS
from migrated.linux import fs_syscalls, syscalls
from omlab.node import DAEMON_LOG
from omlab.process import PIPE, NodeProcess
from tests.e2e.placement.test_placed_recovery import end_standing_jail
from tests.support.clusters import configure, own_cluster, wait_for_map
from tests.support.placed_lab import PLACING, PlacedLab, processes_named, wait_until_placing
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
USER = "om"
SOURCE = "#include <stdio.h>\n#include <a.h>\n#include <b.h>\nint main(void) { return puts(A B); }\n"
FLAGS = "-Ione -Itwo -Bbin/ -c"
WHERE = "grep -q '^Seccomp:.0' /proc/self/status && echo home || echo away"
SERVERS_LIMIT = 1 << 30
"""The largest file that the helpers can write.  A job at home has no such limit."""
WAIT = ": > waits; until test -e go; do sleep 0.05; done"


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[PlacedLab]:
    """Its helpers write a line for each request and intercepted call."""
    with own_cluster(2, f"{run_label}-compilers", start_daemon=False, real_time=True) as cluster:
        with contextlib.ExitStack() as daemons:
            for node in cluster.nodes.values():
                configure(node, f'{PLACING}policy = "none"\n[migration]\npoint_interval_s = 5\n')
                node.path_of(probes.TRACE).touch()
                node.path_of(probes.TRACE).chmod(0o666)
                command = ["prlimit", f"--fsize={SERVERS_LIMIT}:", sys.executable, probes.__file__, "-n", "-i", "eth1"]
                daemons.enter_context(contextlib.closing(node.popen(command, stdout=DAEMON_LOG, stderr=DAEMON_LOG)))
            for node in cluster.nodes.values():
                node.wait_for_daemon()
            wait_for_map(cluster)
            yield PlacedLab(cluster)
            assert "Traceback" not in cluster.logs()


class Project:
    """A directory with one source file, and the object that a run at home makes of it."""

    def __init__(self, lab: PlacedLab) -> None:
        self._lab = lab
        self.directory = Path(tempfile.mkdtemp(dir=lab.home.path_of("/var/tmp")))
        self.directory.chmod(0o777)
        self._inside = f"/var/tmp/{self.directory.name}"
        self.sh("""mkdir one two bin; echo '#define A "a"' > one/a.h; echo '#define B "b"' > two/b.h""")
        self.sh(f"printf '{SOURCE}' > main.c; nomig gcc {FLAGS} main.c -o expected.o")

    def sh(self, script: str) -> str:
        return self._lab.home.run(["sh", "-ec", script], user=USER, directory=self._inside).stdout

    def before_assembling(self, script: str) -> None:
        """Have the job run `script` between cc1 and the assembler."""
        (path := self.directory / "bin/as").write_text(f'#!/bin/sh\n{script}\nexec /usr/bin/as "$@"\n')
        path.chmod(0o755)

    def start(self, redirection: str = "") -> NodeProcess:
        command = ["sh", "-c", f"exec mosrun -2 gcc {FLAGS} main.c {redirection}"]
        return self._lab.home.popen(command, user=USER, stdout=PIPE, stderr=PIPE, directory=self._inside)

    def until_waiting(self, job: NodeProcess) -> None:
        self._lab.home.wait_for((self.directory / "waits").exists, "the job's wait")
        assert self._lab.is_placed(job.pid)

    def finish(self, job: NodeProcess) -> bytes:
        """Check the result of the job, and return its output."""
        (self.directory / "go").touch()
        output, errors = job.communicate(b"", 60)
        assert job.wait() == 0, errors
        assert (self.directory / "main.o").read_bytes() == (self.directory / "expected.o").read_bytes()
        assert not list(self._lab.home.path_of("/tmp").glob("cc*"))
        return output


@pytest.fixture
def project(lab: PlacedLab) -> Project:
    """Its compilations start in the compiler jail.  The first on a host do not wait for that."""
    wait_until_placing(lab.home)
    made = Project(lab)
    command = f"mosrun -2 gcc -v {FLAGS} main.c -o /dev/null 2>&1"
    lab.home.wait_for(lambda: "/run/openmosix/compilers/tmp/cc" in made.sh(command), "the compiler jail")
    return made


def until_stayed_or_recalled(lab: PlacedLab, job: NodeProcess, cause: str) -> None:
    """The job itself cannot tell, because mosrun then has it moved to its node."""

    def is_recorded() -> bool:
        starts = (one for one in lab.ask("balancing.decisions")["starts"] if one["pid"] == job.pid)
        return any(one["what"] != "placed" and cause in one["why"] for one in starts)

    lab.home.wait_for(is_recorded, f"a record with {cause!r}")


def until_explained(lab: PlacedLab, job: NodeProcess, words: str) -> None:
    lab.home.wait_for(lambda: words in " ".join(lab.ask("explain", pid=job.pid)["text"]), repr(words))


@pytest.mark.parametrize("compiler", ["gcc", slow("g++ -include vector -include map")])
def test_a_warm_job_makes_few_requests_and_no_intercepted_call(lab: PlacedLab, project: Project, compiler: str) -> None:
    """The jobs count as warm once home has found that nothing maps the new sources, which takes a few seconds."""
    trace = lab.host.path_of(probes.TRACE)

    def is_within_targets() -> bool:
        (project.directory / "main.o").unlink(missing_ok=True)
        os.truncate(trace, 0)
        project.sh(f"mosrun -2 {compiler} {FLAGS} main.c")
        kinds = Counter(line.partition("\t")[0] for line in trace.read_text().splitlines())
        assert not kinds["intercepted calls"]
        requests = sum(count for kind, count in kinds.items() if kind.startswith("FUSE requests"))
        return 0 < requests <= 30 and kinds["FUSE requests that wait for home"] <= 4

    try:
        lab.home.wait_for(is_within_targets, "a warm job")
    finally:
        print(trace.read_text())
    project.sh(f"nomig {compiler} {FLAGS} main.c -o expected.o; cmp main.o expected.o")


def test_a_fifo_recalls_the_compiler_with_its_temporary_file(lab: PlacedLab, project: Project) -> None:
    project.sh("mv two/b.h text; mkfifo two/b.h")
    logged = len(lab.home.log())
    with project.start() as job:
        project.sh("cat text > two/b.h")
        project.finish(job)
    lab.home.wait_for(lambda: "about to use a FIFO" in lab.home.log()[logged:], "the recall")


@pytest.mark.slow
@pytest.mark.parametrize("program", ["gcc -c -xc empty", "sh -c ./bin/as"])
def test_jobs_in_two_mounts_of_a_directory_keep_their_parents(lab: PlacedLab, project: Project, program: str) -> None:
    """The first job runs in one/lib.  Then one starts in two/lib, and one goes there."""
    project.sh("mkdir one/lib two/lib one/lib/bin; touch one/lib/empty; echo one > one/name; echo two > two/name")
    script = project.directory / "one/lib/bin/as"
    script.write_text(f'#!/bin/sh\ncd "$GOES"; {WHERE}; test -e waits || {{ {WAIT}; }}; cat ../name\n')
    script.chmod(0o755)
    top = f"/var/tmp/{project.directory.name}"
    lab.home.run(["mount", "--bind", "one/lib", "two/lib"], directory=top)
    command = f"COMPILER_PATH=$PWD/bin exec mosrun -2 {program}"

    def start(directory: str, goes: str = ".") -> NodeProcess:
        return lab.home.popen(["sh", "-c", f"cd {top}/{directory}; GOES={goes} {command}"], user=USER, stdout=PIPE)

    try:
        lab.home.wait_for(
            lambda: project.sh(f"touch one/lib/waits; cd one/lib; GOES=. {command}") == "away\none\n", "a jail"
        )
        project.sh("rm one/lib/waits")
        with start("one/lib") as first:
            lab.home.wait_for((project.directory / "one/lib/waits").exists, "the job's wait")
            for directory, goes in (("two/lib", "."), ("one/lib", "../../two/lib")):
                with start(directory, goes) as other:
                    assert other.communicate(b"", 60)[0].split()[1:] == [b"two"]
                until_stayed_or_recalled(lab, other, "mount")
            project.sh("touch one/lib/go")
            assert first.communicate(b"", 60)[0] == b"away\none\n"
    finally:
        lab.home.run(["umount", "-l", f"{top}/two/lib"])


@pytest.mark.slow
def test_an_idle_jail_keeps_no_file_system_busy_and_sees_what_has_changed(lab: PlacedLab, project: Project) -> None:
    def is_in_use() -> bool:
        links = (one for pid in servers for one in lab.home.path_of(f"/proc/{pid}/fd").iterdir())
        return any(one.stat().st_dev == (project.directory / "disk").stat().st_dev for one in links)

    def compile_with(word: str) -> None:
        project.sh(f"""rm -rf disk/in; mkdir disk/in; echo '#define A "{word}"' > disk/in/a.h""")
        lab.home.wait_for(lambda: project.sh("find disk/in/a.h ! -newerct '-4 seconds'"), "an old ctime")
        for _ in range(3):
            log = project.sh(f"mosrun -2 gcc -v -Idisk/in {FLAGS} main.c >disk/log 2>&1; cat disk/log")
            assert "/run/openmosix/compilers/tmp/cc" in log
            assert f"{word}b".encode() in (project.directory / "main.o").read_bytes()
        lab.home.wait_for(lambda: not is_in_use(), "the close of its files")

    point, servers = f"/var/tmp/{project.directory.name}/disk", processes_named(lab.home, "om-files")
    project.sh("mkdir disk")
    for words in (["first", "other"], ["third"]):
        lab.home.run(["mount", "-t", "tmpfs", "none", point])
        for word in words:
            compile_with(word)
        lab.home.run(["umount", point])


def test_a_lock_recalls_the_job(lab: PlacedLab, project: Project) -> None:
    project.before_assembling(f"{WHERE}; flock -n lock true && echo locked")
    with project.start() as job:
        assert project.finish(job) == b"away\nlocked\n"
    until_stayed_or_recalled(lab, job, "lock a file")


def test_a_job_comes_home_with_a_program_that_has_been_removed(lab: PlacedLab, project: Project) -> None:
    project.before_assembling(f"./shell -c '{WAIT}'")
    project.sh("cp /bin/sh shell")
    with project.start() as job:
        project.until_waiting(job)
        project.sh("rm shell")
        lab.home.run(["migrate", str(job.pid), "home"])
        project.finish(job)


def test_jobs_append_to_the_log_that_they_inherit(project: Project) -> None:
    project.before_assembling(WHERE)
    script = f"{{ echo first; mosrun -2 gcc {FLAGS} -x c - -o main.o < main.c; echo last; }} > log; cat log"
    assert project.sh(script) == "first\naway\nlast\n"


def test_a_chosen_directory_for_temporary_files_is_used(project: Project) -> None:
    project.before_assembling(f"{WHERE}; ls own | wc -l")
    assert project.sh(f"mkdir own; TMPDIR=$PWD/own mosrun -2 gcc {FLAGS} main.c; cmp main.o expected.o") == "away\n1\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    "commands",
    [
        "$on gcc -g -gsplit-dwarf -MD -save-temps $F; $on gcc -O2 -g -gsplit-dwarf -MD -save-temps $F",
        "$on gcc -pipe -flto -frandom-seed=1 $F",
        "$on gcc -Ione -Itwo -E main.c >> main.i; $on gcc -S main.i -o /dev/stdout > main.s",
        "echo '#include <map>' > all.h; $on g++ -c all.h; $on g++ -H -include all.h $F 2> main.log; rm all.h.gch",
    ],
)
def test_the_files_are_those_of_a_run_at_home(project: Project, commands: str) -> None:
    script = f"F='{FLAGS} main.c'; {commands}; cksum main.*; rm main.[!c]*"
    assert project.sh(f"on='mosrun -2'; {script}") == project.sh(f"on=nomig; {script}")


@pytest.mark.slow
def test_a_job_that_fills_the_room_for_temporary_files_is_recalled(lab: PlacedLab, project: Project) -> None:
    def shrink() -> None:
        with open(lab.host.path_of(f"/proc/{driver}/ns/mnt"), "rb") as namespace:
            os.unshare(os.CLONE_FS)
            os.setns(namespace.fileno(), os.CLONE_NEWNS)
        fs_syscalls.mount("none", "/dev/.om/tmp", None, syscalls.MS_REMOUNT, "size=8k")

    project.before_assembling(WAIT)
    with project.start() as job, ThreadPoolExecutor(1) as thread:
        project.until_waiting(job)
        driver = processes_named(lab.host, "gcc")[0]
        thread.submit(shrink).result()
        lab.home.wait_for(lambda: "room for temporary files" in lab.home.log(), "the recall")
        project.finish(job)
    end_standing_jail(lab)


def test_a_job_whose_late_write_has_failed_runs_again_at_home(lab: PlacedLab, project: Project) -> None:
    """Its body makes requests until it is killed, and none of them may cost it its point."""
    fails = f"echo | dd of=large bs=1 seek={SERVERS_LIMIT} conv=notrunc status=none"
    project.before_assembling(f"{WAIT}; {fails}; {WHERE}; for n in $(seq 1000); do echo > busy; done")
    with project.start() as job, contextlib.ExitStack() as undo:
        project.until_waiting(job)
        lab.host.run(["mosctl", "block"])  # or the job is moved there again after its recovery
        undo.callback(lab.host.run, ["mosctl", "noblock"])
        assert project.finish(job) == b"home\n"
    assert (project.directory / "large").stat().st_size == SERVERS_LIMIT + 1


def test_a_job_whose_host_is_lost_starts_anew_and_repeats_only_diagnostics(lab: PlacedLab, project: Project) -> None:
    project.before_assembling(f"echo once >> log; echo warning >&2; {WAIT}")
    with project.start("2>> errors") as job:
        project.until_waiting(job)
        project.sh("echo other >> errors")
        end_standing_jail(lab)
        lab.home.wait_for(lambda: not lab.is_placed(job.pid), "its recovery")
        project.finish(job)
    assert (project.directory / "log").read_text() == "once\n"
    assert (project.directory / "errors").read_text() == "warning\nother\nwarning\n"


@pytest.mark.slow
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_later_point_has_the_temporary_files(lab: PlacedLab, project: Project, is_lost: bool) -> None:
    project.before_assembling(f"test -d /mfs/here; echo once >> log; {WAIT}")
    with project.start() as job:
        project.until_waiting(job)
        until_explained(lab, job, "It would be lost")
        until_explained(lab, job, "It would repeat")
        if is_lost:
            end_standing_jail(lab)
            lab.home.wait_for(lambda: not lab.is_placed(job.pid), "its recovery")
        project.finish(job)
    assert (project.directory / "log").read_text() == "once\n"


@pytest.mark.slow
def test_home_does_not_keep_a_descriptor_for_each_source_of_a_long_batch(lab: PlacedLab, project: Project) -> None:
    def descriptors() -> int:
        servers = (pid for pid, helper in helpers_of(lab.home).items() if helper.name == "files")
        return sum(len(os.listdir(lab.home.path_of(f"/proc/{pid}/fd"))) for pid in servers)

    project.sh(f'for n in $(seq 0 {FORGET_AFTER_JOBS}); do echo "int f$n;" > $n.c; done')
    held = []
    for number in range(FORGET_AFTER_JOBS + 1):
        project.sh(f"mosrun -2 gcc -c {number}.c")
        held.append(descriptors())
    assert max(held) - min(held[held.index(max(held)) :]) > FORGET_AFTER_JOBS // 2, held
