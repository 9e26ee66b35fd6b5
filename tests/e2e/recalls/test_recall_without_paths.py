"""A job comes home although its deputy could not open its files, directories or programs again by their paths."""

# ruff: noqa: F811 - the fixtures are imported

import os

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.e2e.placement.test_placed_jobs import USER, home, lab  # noqa: F401
from tests.e2e.recalls.test_recall_arrives import obstacles, outcome, overlay  # noqa: F401

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.slow]
STATES = [
    "closed_directory",
    "closed_by_acl",
    "unreadable_directory",
    "unreadable_files",
    "below_closed_directory",
    "program_not_executable",
    "program_unreadable",
    "program_renamed",
    "program_beyond_path_max",
    "beyond_path_max_on_overlay",
    "deleted_in_vfork",
    "locked_in_vfork",
]
"""The functions of obstacles/unreachable.py."""
EVALUATES = """
import ctypes, mmap, os, signal, subprocess, sys
libc = ctypes.CDLL(None)
def fork():
    global child
    (child := os.fork()) or (libc.prctl(1, 9), signal.pause())
exec(sys.argv[1])
print("ready", flush=True)
for line in sys.stdin:
    print(eval(line), flush=True)
"""
IS_FILTERED = "'Seccomp:\\t2' in open('/proc/self/status').read()"
NEEDS_PLACE = "libc.getpriority(os.PRIO_USER, 0) > -21"


@pytest.mark.parametrize("way", ["moved", "placed"])
@pytest.mark.parametrize("state", STATES)
def test_it_is_restored_in_place(home: Node, state: str, way: str) -> None:
    home.run(["sh", "-ec", "mkdir -p /tmp/barred/open; chmod 777 /tmp/barred/open"])
    logged = len(home.log())
    expected = outcome(home, state, "at home")
    assert "home" in expected[0]
    assert outcome(home, state, way) == expected, home.log()[logged:]
    assert "recall_failed" not in home.log()[logged:]


def test_it_is_restored_in_place_below_its_changed_root(home: Node) -> None:
    """It has files from before and after the move, inside and outside that root."""
    home.run(["sh", "-ec", "mkdir -p /tmp/rooted/inner; echo outside > /tmp/outside"])
    before = "old = [os.open(path, os.O_RDWR) for path in ('/tmp/outside', '/dev/null')]; os.chroot('/tmp/rooted')"
    with start(home, PYTHON, "-ISc", EVALUATES, before, user="root") as job:
        migrate(home, job, 2)
        ask(job, "os.chdir('/inner'), os.write(file := os.open('/file', os.O_RDWR | os.O_CREAT), b'inside')")
        ask(job, "(memory := mmap.mmap(file, 0, access=mmap.ACCESS_COPY)), (top := os.open('/', os.O_RDONLY))")
        ask(job, "(new := list(map(os.dup, old))), list(map(os.close, old))")
        assert ask(job, NEEDS_PLACE) == "True", home.log()
        assert os.readlink(home.path_of(f"/proc/{job.pid}/cwd")).endswith("/tmp/rooted/inner")  # not a deputy's
        assert ask(job, "os.getcwd(), sorted(os.listdir(top)), os.listdir('/..') == os.listdir('/')") == (
            "('/inner', ['file', 'inner'], True)"
        )
        assert ask(job, "memory[:], os.write(file, b'!'), os.read(new[0], 7), os.write(new[1], b'x')") == (
            "(b'inside', 1, b'outside', 1)"
        )
        assert home.path_of("/tmp/rooted/file").read_text() == "inside!"


def test_a_tree_with_two_roots_stays(home: Node) -> None:
    with start(home, PYTHON, "-ISc", EVALUATES, "fork(); os.chroot('/tmp/obstacles')", user="root") as job:
        assert "changed root directory" in home.run(["migrate", str(job.pid), "2"], check=False).stderr


@pytest.mark.parametrize("way", ["moved", "placed"])
def test_a_shared_log_that_all_have_closed_runs(home: Node, way: str) -> None:
    """It becomes executable only then."""
    path = f"/tmp/log-{way}"
    script = f'exec 3>> {path} 4<&0; cat /bin/true >&3; "$@" <&4 & read go < {path}.go; exec 3>&-; rm {path}.go; wait'
    command = [*(["mosrun", "-2"] * (way == "placed")), PYTHON, "-ISc", EVALUATES, ""]
    home.run(["mkfifo", f"{path}.go"], user=USER)
    with start(home, "sh", "-c", script, "sh", *command, user=USER) as shell:
        pid = ask(shell, "os.getpid()")
        if way != "placed":
            home.run(["migrate", pid, "2"])
        assert ask(shell, f"os.close(3), {IS_FILTERED}") == "(None, True)"
        home.run(["sh", "-c", f"echo > {path}.go"], user=USER)
        home.wait_for(lambda: not home.path_of(f"{path}.go").exists(), "the shell's close")
        home.run(["sh", "-c", f"chmod +x {path}; {path}"], user=USER)
        assert shell.stdin is not None
        shell.stdin.close()
        assert shell.wait() == 0


def test_everyday_changes_of_permissions_bring_nothing_home(home: Node) -> None:
    script = (
        "cd $(mktemp -d); mkdir d; cp /bin/true d/program; chmod 644 d/program; install -m 600 d/program copy;"
        " cp -a d e; chmod 555 d; chmod 700 .; tar -c e | tar -xC e"
    )
    with start(home, PYTHON, "-ISc", EVALUATES, "", user=USER) as job:
        migrate(home, job, 2)
        assert ask(job, f"subprocess.call(['sh', '-ec', {script!r}]), {IS_FILTERED}") == "(0, True)"
