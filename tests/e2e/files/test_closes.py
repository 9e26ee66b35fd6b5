"""A watcher at home learns of a job's close once, when the job makes it, wherever the job has been meanwhile."""

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start, tmp_on_disk
from tests.support.close_watch import CloseWatch

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
disk = tmp_on_disk("overlay")

OPENS = """import fcntl, mmap
def opened(when):
    def create(name, flags, mode=0o644):
        files[name] = os.open(f'{when}-{name}', flags | os.O_CREAT, mode)
        return files[name]
    files = {}
    create('plain', os.O_WRONLY), create('log', os.O_WRONLY | os.O_APPEND), create('sync', os.O_RDWR | os.O_SYNC)
    create('read-only', os.O_WRONLY, 0o444), create('flock', os.O_WRONLY), create('lockf', os.O_RDWR)
    os.ftruncate(create('mapped', os.O_RDWR), 9), kept.append(mmap.mmap(files['mapped'], 9))
    for mode in (0o644, 0o444):
        files[f'unnamed{mode:o}'] = os.open('.', os.O_TMPFILE | os.O_WRONLY, mode)
    everything.update({f'{when}-{name}': fd for name, fd in files.items()})
def work():
    for name, fd in everything.items():
        lock = getattr(fcntl, name.partition('-')[2], lambda *_: None)
        lock(fd, fcntl.LOCK_EX), os.write(fd, b'x'), lock(fd, fcntl.LOCK_UN)
def renumber(name):
    fd, everything[name] = everything[name], os.dup(everything[name])
    os.close(fd)
def finish():
    for name, fd in everything.items():
        if 'unnamed' in name:
            os.link(f'/proc/self/fd/{fd}', name, src_dir_fd=os.open('.', 0), follow_symlinks=True)
        os.close(fd)
    kept.clear()
everything, kept = {}, []
"""


@pytest.mark.parametrize("route", [(2, 3, "home"), (2, "home", 3, 2)], ids=["ends at home", "ends away"])
def test_a_file_is_closed_once_and_an_unnamed_one_can_be_linked(home: Node, route: tuple[int | str, ...]) -> None:
    folder = home.run(["mktemp", "-d"], user="om").stdout.strip()
    with CloseWatch(home.path_of(folder)) as watch, start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        assert ask(job, f"os.chdir({folder!r}); exec({OPENS!r}); opened('0')") == "None"
        for number, to in enumerate(route, 1):
            migrate(home, job, to)
            assert ask(job, f"opened('{number}'); renumber('0-plain'); work()") == "None"
            assert watch.closed() == [], f"after move {number}"
        assert home.path_of(f"/run/openmosix/away/{job.pid}").exists() == (route[-1] != "home")
        assert ask(job, "finish()") == "None"
        files = {path.name: path for path in home.path_of(folder).iterdir()}
        assert len(files) == 9 * (len(route) + 1)
        for name, path in files.items():
            assert path.read_bytes().rstrip(b"\0") == b"x" * (len(route) + 1 - max(1, int(name[0]))), name
        assert job.stdin is not None
        job.stdin.close()
        assert job.wait(60) == 0
        names = [f"#{path.stat().st_ino}" if "unnamed" in name else name for name, path in files.items()]
        assert sorted(watch.closed(len(names))) == sorted(names)


@pytest.mark.parametrize(
    "use",
    ["libc.mmap(0, 9, 3, 1, fd, ctypes.c_long()), os.close(fd)", "fcntl.fcntl(fd, fcntl.F_SETFL, os.O_DIRECT)"],
    ids=["only mapped", "direct"],
)
def test_a_watcher_that_begins_late_sees_one_close_of_a_file_that_no_move_can_pass_on(home: Node, use: str) -> None:
    """Not on overlayfs, which reports the close of the descriptor although a mapping is left."""
    folder = home.run(["mktemp", "-d", "-p", "/dev/shm"], user="om").stdout.strip()
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        migrate(home, job, 2)
        ask(job, f"import fcntl; os.ftruncate(fd := os.open('{folder}/file', os.O_CREAT | os.O_RDWR), 9); {use}")
        with CloseWatch(home.path_of(folder)) as watch:
            for place in (3, "home"):
                migrate(home, job, place)
            refused = home.run(["migrate", str(job.pid), "2"], check=False)
            assert ("a watcher would take a move for its close" in refused.stderr, watch.closed()) == (True, [])
            job.stdin.close()
            assert (job.wait(60), watch.closed(1)) == (0, ["file"])


def test_a_file_that_is_no_longer_appended_to_is_written_at_its_offset(home: Node) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as job:
        assert (
            ask(job, "import fcntl, tempfile; file = tempfile.NamedTemporaryFile('ab', 0); file.write(b'abc')") == "3"
        )
        ask(job, "fcntl.fcntl(file, fcntl.F_SETFL, os.O_APPEND)")
        migrate(home, job, 2)
        ask(job, "fcntl.fcntl(file, fcntl.F_SETFL, 0); os.pwrite(file.fileno(), b'X', 1)")
        assert ask(job, "open(file.name).read()") == "aXc"
