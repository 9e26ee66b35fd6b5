"""A job of `mosrun --checkpoint` is protected, or its user is told why it is not."""

import contextlib
import itertools
import json
import re
import signal
import sys
from collections.abc import Iterator

import pytest

from migrated.checkpoint.file import frames
from omlab.node import Node
from tests.e2e.checkpoints.test_checkpoints import ALL_LINES, JOB, REFUSED, Desk, edit_job
from tests.e2e.conftest import PYTHON
from tests.support.clusters import ask as request
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
MOSRUN = "mosrun", "--checkpoint", "saved"
WITH_TMPDIR = *MOSRUN, "--own-tmpdir"
UNTIL_GO = "until [ -e go-20 ]; do sleep 0.2; done"
WAIT = f"echo waiting 20; {UNTIL_GO}"
TERMINAL = """
import os, pty, sys
shell, master = pty.fork()
if not shell:
    os.execvp("bash", ["bash", "--norc", "-i"])
os.write(master, sys.argv[1].encode() + b"\\n")
seen = b""
while b"waiting 20" not in seen:
    seen += os.read(master, 4096)
"""
"""Types a command into a shell, and closes the terminal when the job waits."""
WATCHER = """
import ctypes, os, time
for step, act in (20, ctypes.CDLL(None).inotify_init), (40, lambda: os.close(result)):
    print("waiting", step, flush=True)
    while not os.path.exists(f"go-{step}"):
        time.sleep(0.1)
    result = act()
time.sleep(600)
"""
"""Cannot be saved between the steps 20 and 40."""
TALKER = """
import itertools, os, time
for step in itertools.takewhile(lambda _: not os.path.exists("go-20"), itertools.count()):
    print("waiting", step, flush=True)
    time.sleep(0.1)
"""
_numbers = itertools.count()


@pytest.fixture
def desk(home: Node) -> Iterator[Desk]:
    """Outside /tmp, which these tests empty."""
    with contextlib.ExitStack() as held:
        yield Desk(home, f"/home/user/protected-{next(_numbers)}", held)


def text(desk: Desk, name: str) -> str:
    return (desk.path / name).read_text() if (desk.path / name).exists() else ""


def until_said(desk: Desk, name: str, words: str) -> None:
    desk.node.wait_for(lambda: words in text(desk, name), f"{words!r} in {name}", timeout_s=60)


def until_clean(desk: Desk) -> None:
    desk.node.wait_for(lambda: not (desk.path / ".saved.lock").exists(), "the end of its saver")


def reboot(desk: Desk, *removed: str) -> None:
    """Make the checkpoint one of an earlier boot."""
    desk.run("rm", "-rf", *removed)
    edit_job(desk.path / "saved", lambda saved: setattr(saved, "boot_id", "earlier"))


def test_a_job_keeps_its_temporary_files_and_does_not_find_them_in_its_directory(desk: Desk) -> None:
    said = desk.run(*WITH_TMPDIR, "sh", "-c", "echo 1 >$TMPDIR/a.csv; echo $TMPDIR/a.csv; find . -name '*.csv'").stdout
    (result,) = said.split()
    until_clean(desk)
    assert desk.node.path_of(result).read_text() == "1\n"


def test_an_empty_tmpdir_is_removed_unless_a_process_is_left_to_use_it(desk: Desk) -> None:
    unused = desk.run(*WITH_TMPDIR, "printenv", "TMPDIR").stdout.strip()
    until_clean(desk)
    assert not desk.node.path_of(unused).exists()
    desk.start(*WITH_TMPDIR, "sh", "-c", f"({WAIT}; mktemp; echo status $?) >log 2>&1 &", until="").wait()
    until_clean(desk)
    desk.allow(20)
    until_said(desk, "log", "status 0")


def test_a_program_in_place_of_the_file_is_not_taken_for_a_checkpoint(desk: Desk) -> None:
    desk.run("cp", "/bin/true", "simulate")
    said = desk.run("mosrun", "--checkpoint", "./simulate", "20", status=REFUSED).stderr
    assert "is not a checkpoint. Name a new file before the program" in said
    assert ("remove" in said, "--restart" in said) == (False, False)


def test_older_input_and_hard_links_survive_a_reboot_and_the_rest_is_named(desk: Desk) -> None:
    names = read, read_before, unread, links = [f"/tmp/{desk.path.name}-{letter}" for letter in "abcd"]
    older = f"seq 0 9 >{read}; seq 10 19 >{read_before}; seq 9 >{unread}; sleep 0.1; cat {read_before}; sleep 0.1"
    desk.run("sh", "-c", older)
    (desk.path / "job").write_text(
        f"cat {read} >/dev/null; d={links}; mkdir $d; exec 3>$d/open; ln $d/open $d/1\n"
        ": >$d/closed; ln $d/closed $d/2\n"
        f"{WAIT}; seq 20 39 >&3; seq 40 59 >>$d/closed; cat {read} {read_before} $d/1 $d/2 >out; exit 7"
    )
    desk.end(desk.start("sh", "-e", "job"))
    reboot(desk, *names)
    desk.allow(20)
    assert "\nrestart    possible\n" in desk.run("mosrun", "--inspect", "saved").stdout
    said = desk.restart().stderr
    assert f"which are gone: {unread}." in said
    assert f"new inode numbers: {links}/open." in said
    assert (desk.output(), desk.node.path_of(unread).exists()) == (ALL_LINES, False)


def test_an_open_database_in_tmp_is_named_at_the_save_and_its_loss_needs_force(desk: Desk) -> None:
    path = f"/tmp/{desk.path.name}.db"
    script = f"import sqlite3, time; c = sqlite3.connect({path!r}); c.execute('create table t (n)')"
    job = desk.start(PYTHON, "-uc", f"{script}; print('waiting 20'); time.sleep(600)")
    assert f"{path} is an open database" in desk.save(job.pid, "chkexit").stderr
    reboot(desk, path)
    assert f"its open database {path} would be a copy" in desk.restart(status=REFUSED).stderr


@pytest.mark.slow
def test_closed_temporary_files_survive_two_reboots_and_the_job_stays_protected(desk: Desk) -> None:
    script = (
        "mkdir -p /tmp/parts$$/in; a=$(mktemp); seq 0 9 >$a; seq 10 19 >/tmp/parts$$/in/b; ln -s in /tmp/parts$$/link; "
        f"seq 20 29 >/dev/shm/c$$; {WAIT}; seq 30 59 >>/dev/shm/c$$; cat $a /tmp/parts$$/link/b /dev/shm/c$$ >out; "
        "rm -r /tmp/parts$$ /dev/shm/c$$; exit 7"
    )
    job = desk.start(*MOSRUN, "--every", "999", "sh", "-ec", script)
    desk.end(job)
    second = desk.start("mosrun", "--restart", "saved", until="")  # this reboot has left /tmp as it was
    desk.saver()
    assert desk.listed()["every_s"] == 999
    desk.save(desk.listed()["pid"], "chkexit")
    second.communicate()
    reboot(desk, f"/tmp/parts{job.pid}", f"/dev/shm/c{job.pid}")
    desk.allow(20)
    assert f"put back: /dev/shm/c{job.pid}, /tmp/parts{job.pid}." in desk.restart().stderr
    assert desk.output() == ALL_LINES

    desk.run(*MOSRUN, "true")
    until_clean(desk)
    assert sorted(path.name for path in desk.path.iterdir()) == ["go-20", "out", "saved.previous"]


@pytest.mark.slow
def test_a_forced_restart_sets_the_tmpdir_back(desk: Desk) -> None:
    script = (
        f"seq 0 19 >$TMPDIR/a; seq 40 59 >$TMPDIR/b; {WAIT}; seq 20 39 >>$TMPDIR/a; mkdir $TMPDIR/new; "
        "cat $TMPDIR/? >out; rm $TMPDIR/b; [ -e go-40 ] || kill -KILL $$; exit 7"
    )
    job = desk.start(*WITH_TMPDIR, "sh", "-ec", script)
    desk.save(job.pid, "checkpoint")
    desk.run("kill", "-KILL", str(desk.saver()))
    desk.allow(20)
    assert job.wait() == -signal.SIGKILL
    desk.allow(40)
    assert "go on with --restart" in desk.run(*MOSRUN, "true", status=REFUSED).stderr
    (aside,) = re.findall(r"have been moved to (\S+)\.", desk.restart("--force").stderr)
    assert desk.output() == ALL_LINES
    until_clean(desk)
    assert desk.node.path_of(f"{aside}/a.after-checkpoint-1").read_text() == ALL_LINES[: ALL_LINES.index("40")]
    assert not aside.startswith(desk.directory)


@pytest.mark.parametrize(
    ("then", "answer", "first_row"),
    [("chkexit", "--put-back", 0), slow("chkexit", "--force", 20), ("checkpoint", "--leave-missing", 20)],
)
def test_the_user_decides_about_a_file_that_is_gone_from_a_common_tmpdir(
    desk: Desk, then: str, answer: str, first_row: int
) -> None:
    desk.run("mkdir", tmpdir := f"{desk.directory}.tmp")
    script = f"seq 0 19 >$TMPDIR/rows; {WAIT}; seq 20 59 >>$TMPDIR/rows; cat $TMPDIR/rows >out; exit 7"
    job = desk.start("env", f"TMPDIR={tmpdir}", "sh", "-ec", script)
    desk.save(job.pid, then)
    job.kill()
    job.wait()
    desk.run("rm", f"{tmpdir}/rows")
    desk.allow(20)
    force = ["--force"] * (then == "checkpoint")  # it is needed for another reason, and so is no answer
    needed = " and ".join([*force, "--put-back or --leave-missing"])
    assert f"\nrestart    needs {needed}\n" in desk.run("mosrun", "--inspect", "saved", status=1).stdout
    assert f"{tmpdir}/rows. Add --put-back if" in desk.restart(*force, status=REFUSED).stderr
    assert not desk.node.path_of(f"{tmpdir}/rows").exists()
    assert f"{tmpdir}/rows" in desk.restart(*force, answer).stderr
    assert desk.output().split() == [str(row) for row in range(first_row, 60)]


def test_a_lock_in_the_temporary_folder_excludes_other_programs(desk: Desk) -> None:
    lock = f"${{TMPDIR:-/tmp}}/{desk.path.name}.lock"
    desk.start(*MOSRUN, "sh", "-c", f"exec 9>{lock}; flock 9; {WAIT}")
    desk.run("sh", "-c", f"flock -n {lock} true", status=1)


@pytest.mark.parametrize("first", [">log", ">>log 2>&1"])
def test_a_repeated_redirection_loses_nothing_of_the_log(desk: Desk, first: str) -> None:
    script = f"exec 3>&1 {first}; seq 0 19; echo waiting 20 >&3; exec 3>&-; {UNTIL_GO}; seq 20 59; exit 7"
    desk.end(desk.start("sh", "-c", script))
    desk.allow(20)
    desk.run("sh", "-c", "exec mosrun --restart saved --json >log 2>&1", status=7)
    assert text(desk, "log") == ALL_LINES


@pytest.mark.slow
def test_a_repeated_redirection_loses_nothing_of_a_large_log(desk: Desk) -> None:
    script = f"exec 3>&1 >log; head -c 65M /dev/zero; echo waiting 20 >&3; exec 3>&-; {UNTIL_GO}; echo end; exit 7"
    desk.end(desk.start("sh", "-c", script))
    desk.allow(20)
    desk.run("sh", "-c", "exec mosrun --restart saved >log", status=7)
    assert (desk.path / "log").read_bytes().rpartition(b"\0") == (bytes((65 << 20) - 1), b"\0", b"end\n")


def test_a_log_beyond_the_limit_is_named_at_the_save(desk: Desk) -> None:
    script = f"exec 3>&1 >log; head -c 2M /dev/zero; echo waiting 20 >&3; exec 3>&-; {UNTIL_GO}"
    job = desk.start("env", "OPENMOSIX_CHECKPOINT_COPY_MB=1", "sh", "-c", script)
    assert "/log would lose it" in desk.save(job.pid, "chkexit").stderr


@pytest.mark.parametrize(("why", "call"), [("PR_SET_MDWE", "65, 1"), ("secure bits", "8, 1")])
def test_a_restart_frees_no_caller_of_its_restrictions(desk: Desk, why: str, call: str) -> None:
    confined = (
        "import ctypes, sys; from moscmd import mosrun; "
        f"assert not ctypes.CDLL(None).prctl({call}, 0, 0, 0); sys.exit(mosrun.main(['--restart', 'saved']))"
    )
    desk.end(desk.start("sh", "-c", WAIT))
    assert why in desk.run(sys.executable, "-c", confined, status=REFUSED).stderr


def test_a_temporary_file_beyond_the_limit_is_named_and_its_loss_needs_force(desk: Desk) -> None:
    script = f"head -c 2000000 /dev/zero >/tmp/large$$; {WAIT}"
    job = desk.start("env", "OPENMOSIX_CHECKPOINT_COPY_MB=1", "sh", "-c", script)
    assert f"/tmp/large{job.pid} is not stored" in desk.save(job.pid, "chkexit").stderr
    desk.run("rm", f"/tmp/large{job.pid}")
    assert f"were not stored, and are missing: /tmp/large{job.pid}" in desk.restart(status=REFUSED).stderr


def test_a_file_without_surroundings_restarts_as_listed_and_says_what_is_not_known(desk: Desk) -> None:
    """Such are the files of e5507c1e."""
    job = desk.start(*MOSRUN, "--every", "999", *JOB)
    saver = desk.saver()
    desk.run("kill", "-KILL", str(saver))
    desk.end(job)
    with (desk.path / "saved").open("r+b") as file:
        old = [frame for frame in frames.read_frames(file) if frame.tag != frames.SURROUNDINGS]
        file.seek(0)
        out = frames.FrameWriter(file.write)
        for frame in old:
            out.add(frame.tag, frame.payload)
        out.add(frames.END)
        file.truncate()
    reboot(desk)
    command = desk.start("mosrun", "--restart", "saved", until="")
    desk.saver()
    assert desk.listed()["every_s"] == 999
    desk.allow(20, 40)
    assert b"not known whether it needs further files in /tmp" in command.communicate()[1]
    assert (command.wait(), desk.output()) == (7, ALL_LINES)


@pytest.mark.parametrize(
    ("script", "said"),
    [
        ("(sleep 600 & echo $! >pid) | JOB; kill $(cat pid)", "not protected: its standard input is a pipe from"),
        ("x=$(JOB)", "not protected: its standard output is a pipe to"),
        ("exec >gone; rm gone; JOB; :", "not protected: it shares the deleted file"),
        ("for i in 1; do JOB; done >all; :", "warning: it shares its position in {}/all with"),
        ("echo 1 >list; while read i; do JOB; done <list >/dev/null", "warning: it shares its position in {}/list"),
    ],
)
def test_what_a_job_shares_is_named_at_its_start(desk: Desk, script: str, said: str) -> None:
    warning = desk.run("bash", "-c", script.replace("JOB", "mosrun --checkpoint saved true")).stderr
    assert said.format(desk.directory) in warning
    assert "mosrun --checkpoint saved sh -c '... true ...'" in warning


@pytest.mark.slow
def test_no_boot_restarts_the_first_half_of_a_pipeline(desk: Desk) -> None:
    script = desk.start("sh", "-c", f"mosrun --checkpoint saved sh -c '{WAIT}; echo end' | cat")
    refused = desk.node.run(["omdiscd", "--save-jobs"], check=False)
    assert (refused.returncode, "is a pipe to process" in refused.stderr) == (1, True)
    assert "not protected (last saved " in desk.run("mosrun", "--list").stdout
    assert "will need --force" in desk.save(desk.listed()["pid"], "chkexit").stderr
    script.communicate()
    assert "boot.restarting" not in desk.node.run(["omdiscd", "--restart-jobs"]).stderr
    assert "(cat), which was not saved with it" in desk.restart(status=REFUSED).stderr


def test_a_process_that_the_job_has_detached_is_named(desk: Desk) -> None:
    job = desk.start(*MOSRUN, "sh", "-c", f"(({UNTIL_GO}) >/dev/null 2>&1 &); {WAIT}")
    assert "need --force: it has started the detached process" in desk.save(job.pid, "checkpoint").stderr


@pytest.mark.slow
@pytest.mark.timeout(900)  # a shutdown alone may take 300 s
@pytest.mark.parametrize("count", [2, 64])
def test_jobs_with_one_log_go_on_after_a_shutdown_and_lose_no_line(desk: Desk, count: int) -> None:
    job = "echo $0 began; until [ -e busy ]; do sleep 1; done; until [ -e go-20 ]; do :; done; echo $0 ended"
    start = f"for i in $(seq {count}); do mosrun --checkpoint saved$i sh -c '{job}' $i & done >log 2>/dev/null"
    desk.start("sh", "-c", start, until="")

    def until_all(word: str) -> None:
        desk.node.wait_for(lambda: text(desk, "log").count(word) == count, f"all jobs {word}", timeout_s=60 + 9 * count)

    until_all("began")
    (desk.path / "busy").touch()
    assert desk.node.run(["omdiscd", "--save-jobs"], timeout_s=400).stderr.count("shutdown.job_saved") == count
    desk.allow(20)
    desk.node.run(["omdiscd", "--restart-jobs"])
    until_all("ended")
    lines = [f"{number + 1} {word}" for number in range(count) for word in ("began", "ended")]
    assert sorted(text(desk, "log").splitlines()) == sorted(lines)


@pytest.mark.slow
@pytest.mark.parametrize("is_later_and_away", [False, True])
def test_a_job_that_cannot_be_saved_says_so_before_its_first_save(desk: Desk, is_later_and_away: bool) -> None:
    job = desk.start("sh", "-c", 'exec "$@" 2>log', "sh", *MOSRUN, PYTHON, "-c", WATCHER)
    if is_later_and_away:
        desk.run("migrate", str(job.pid), "2")
        desk.run("sleep", "12")  # its first look
        assert request(desk.node, "where", pid=job.pid)["nmigs"] == 1
    desk.allow(20)
    until_said(desk, "log", f"the job is not protected: Process {job.pid} cannot be saved")
    for shown in desk.run("mosrun", "--list").stdout, desk.run("mps").stderr:
        assert "not protected (never saved): " in shown
        assert "inotify" in shown
    assert "inotify" in json.loads(desk.run("mps", "--json", "-p", str(job.pid)).stdout)["data"][0]["unprotected"]
    if is_later_and_away:
        desk.allow(40)
        until_said(desk, "log", "the job is protected again")
        assert desk.listed()["problem"] == ""
    assert not (desk.path / "saved").exists()


def test_no_other_job_can_take_the_file_of_a_running_job(desk: Desk) -> None:
    job, other = desk.start(*MOSRUN, "sh", "-c", WAIT), desk.start("sh", "-c", WAIT)
    why = f"still there, as process {job.pid} on "
    assert why in desk.run(*MOSRUN, "touch", "started", status=REFUSED).stderr
    assert why in desk.save(other.pid, "chkexit", status=255).stderr
    assert (desk.listed()["pid"], (desk.path / "started").exists()) == (job.pid, False)


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["", "exec"])
def test_a_hangup_saves_the_job_and_the_boot_waits_for_its_files(desk: Desk, prefix: str) -> None:
    """With `exec` the job leads its session, as under `ssh -t`."""
    (desk.path / "input").write_bytes(bytes(range(60)))
    desk.run(PYTHON, "-c", TERMINAL, " ".join([prefix, *MOSRUN, *JOB, "source", "pool"]))
    until_clean(desk)
    assert desk.listed()["state"] == "saved"
    for name in "saved", "input":
        (desk.path / name).rename(desk.path / f"late-{name}")
    desk.allow(20, 40)
    desk.node.run(["omdiscd", "--restart-jobs"])
    for name, why in ("saved", "when the file appears"), ("input", "is tried again"):
        desk.node.wait_for(lambda why=why: why in desk.listed()["problem"], "a failed attempt")
        (desk.path / f"late-{name}").rename(desk.path / name)
    until_said(desk, "saved.out", "has ended with status 7")
    assert desk.output() == ALL_LINES


@pytest.mark.slow
def test_a_job_that_writes_to_its_terminal_from_another_node_is_saved_at_a_hangup(desk: Desk) -> None:
    (desk.path / "job.py").write_text(TALKER)
    desk.run(PYTHON, "-c", TERMINAL, f"mosrun -2 --checkpoint saved {PYTHON} job.py")
    until_clean(desk)
    assert desk.listed()["state"] == "saved"
    desk.allow(20)
    desk.restart(status=0)
