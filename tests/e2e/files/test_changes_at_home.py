"""What a job that is away and the processes at home notice of each other: removals, stores, appends and mounts."""

# ruff: noqa: F811 - the fixtures are imported

import contextlib
from collections.abc import Iterator

import pytest

from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.e2e.conftest import IS_AWAY, PYTHON, ask, migrate, tmp_on_disk
from tests.e2e.placement.test_placed_jobs import USER, WHERE, home, jobs, lab, shell  # noqa: F401
from tests.support.fault_lab import held
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
disk = tmp_on_disk("ext4")
EVALUATES = """
import ctypes, mmap, os, select, shutil, sys
def watch(path):
    libc = ctypes.CDLL(None)
    assert libc.inotify_add_watch(fd := libc.inotify_init(), path.encode(), 0x400) > 0  # IN_DELETE_SELF
    return fd
for line in sys.stdin:
    print(eval(line), flush=True)
"""
LAUNCHERS = {
    "placed": ["mosrun", "-l", "-2"],
    "moved": ["mosrun", "-l", "sh", "-c", 'migrate $$ 2; exec "$@"', "sh"],
}
AWAY = list(LAUNCHERS)
RENAMES, LINKS = "os.rename('file', 'old'), os.rename('old', 'file')", "os.link('file', 'link'), os.unlink('link')"
APPENDS = """
import os, subprocess, sys, time
fd = os.open("file", os.O_CREAT | os.O_WRONLY | os.O_APPEND)
with subprocess.Popen(sys.argv[1:], bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
    job.stdout.readline()
    for _ in range(2000):
        os.write(fd, b"x" * int(os.environ["BYTES"])), job.stdin.write(b"!"), time.sleep(0.0001)
        eval(os.environ["ALSO"])
    print(job.communicate()[0].decode(), end="")
"""
FOLLOWS = f"""
import ctypes, mmap, os
(code := mmap.mmap(-1, 8, mmap.MAP_PRIVATE, 7)).write(bytes.fromhex("b8080000000f05c3"))  # lseek(2) as Go makes it
seek = ctypes.CFUNCTYPE(ctypes.c_int)(ctypes.addressof(ctypes.c_char.from_buffer(code)))
fd, size, old_ends, short_reads = os.open("file", 0), 0, [], []
print("ready", flush=True)
while announced := os.read(0, 4096):
    size += len(announced)
    if size % 2 and seek(fd, 0, os.SEEK_END) < size:
        old_ends.append(size)
    if os.pread(fd, 1, size - 1) != b"x":
        short_reads.append(size)
    if size > 1000:  # now with an open for each record
        fd = os.close(fd) or os.open("file", 0)
print(old_ends, short_reads, {IS_AWAY})
"""
MAPS = f"""
import ctypes, os, sys
(libc := ctypes.CDLL(None)).mmap.restype = ctypes.c_long
fd, (reader, writer), size, wrong = os.open("file", 0), os.pipe(), 0, []
room = ctypes.create_string_buffer(256)
print("ready", flush=True)
while announced := os.read(0, 4096):
    size += 4096 * len(announced)
    eval(sys.argv[1])
    last = ctypes.c_long(libc.mmap(0, 4096, 1, 2, fd, ctypes.c_long(size - 4096)))
    if libc.write(writer, last, 1) != 1 or os.read(reader, 1) != b"x":  # a fault gives EFAULT there, and no SIGBUS
        wrong.append(size)
    libc.munmap(last, 4096)
print(wrong, {IS_AWAY})
"""
FOLLOWS_TWICE = f"""
import os, sys, threading, time
fd, size, wrong, use = os.open("file", os.O_RDWR), 0, [], compile(sys.argv[1], "use", "eval")
def other():
    while True:
        eval(use)
threading.Thread(target=other, daemon=True).start()
print("ready", flush=True)
while announced := os.read(0, 4096):
    size += len(announced)
    if os.pread(fd, 1, size - 1) != b"x":
        wrong.append(size)
print(wrong, {IS_AWAY})
"""


@contextlib.contextmanager
def python(home: Node, directory: str, how: str = "at home", user: str = USER) -> Iterator[NodeProcess]:
    """A process that evaluates each line of its input."""
    unlocked = ["nomig", "mosrun", "-l"]
    launcher = {"at home": ["nomig"], "placed": ["mosrun", "-2"], "moved": unlocked, "unlocked": unlocked}[how]
    with home.popen([*launcher, PYTHON, "-c", EVALUATES], user=user, stdin=PIPE, stdout=PIPE) as process:
        ask(process, f"os.chdir({directory!r})")
        assert (process.pid in jobs(home)) == (how == "placed")
        if how == "moved":
            migrate(home, process, 2)
        yield process


def new_directory(home: Node, parent: str) -> str:
    return home.run(["mktemp", "-d", "-p", parent], user=USER).stdout.strip()


def is_reported(watcher: NodeProcess, watch: str, timeout_s: int = 10) -> bool:
    """The time-out is shorter than any lease, and than the life of an idle link."""
    return ask(watcher, f"bool(select.select([{watch}], [], [], {timeout_s})[0])") == "True"


def test_a_watcher_learns_of_the_removal_of_what_an_ended_job_has_read(home: Node) -> None:
    top = new_directory(home, "/tmp")
    home.run(["sh", "-c", f"mkdir {top}/folder; echo text > {top}/folder/data"], user=USER)
    assert shell(home, f'away "cat {top}/folder/data; {WHERE}"') == "text\naway\n"
    with python(home, top) as watcher:
        ask(watcher, "(folder := watch('folder')), (data := watch('folder/data')), shutil.rmtree('folder')")
        assert is_reported(watcher, "folder")
        assert is_reported(watcher, "data")


@pytest.mark.parametrize("how", AWAY)
def test_a_running_job_keeps_only_the_removed_directory_that_it_is_in(home: Node, how: str) -> None:
    top, names = new_directory(home, "/tmp"), ("plain", "remade", "renamed", "used")
    with python(home, top) as watcher, python(home, top, how) as job:
        for name in names:
            ask(watcher, f"os.makedirs('{name}/inner'), ({name} := watch('{name}/inner'))")
            assert ask(job, f"os.listdir('{name}/inner')") == "[]"
        ask(watcher, "open('file', 'w').close(), (file := watch('file')), os.mkdir('trash')")
        ask(job, "os.chmod('file', 0o600), os.chdir('used/inner')")
        ask(watcher, "os.rename('renamed', 'trash/renamed'), os.remove('file')")
        ask(job, "'the file server has seen the rename'")
        ask(watcher, "list(map(shutil.rmtree, ('plain', 'remade', 'trash', 'used'))), os.makedirs('remade/inner')")
        assert [one for one in ("plain", "remade", "renamed", "file") if not is_reported(watcher, one)] == []
        assert not is_reported(watcher, "used", 0)
        assert ask(job, "os.listdir(), os.stat('.').st_nlink") == "([], 0)"
        assert ask(job, f"os.chdir('{top}/remade/inner') or os.getcwd()") == f"{top}/remade/inner"
        assert is_reported(watcher, "used")


@pytest.mark.parametrize("how", AWAY)
def test_a_job_comes_home_with_a_file_that_was_removed_there(home: Node, how: str) -> None:
    top = new_directory(home, "/tmp")
    with python(home, top) as watcher, python(home, top, how) as job:
        ask(watcher, "os.mkdir('folder'), print('text', file=open('folder/file', 'w'), flush=True)")
        ask(job, "(fd := os.open('folder/file', os.O_RDONLY))")
        ask(watcher, "(file := watch('folder/file')), shutil.rmtree('folder')")
        home.wait_for(lambda: "(deleted)" in ask(job, "os.readlink(f'/proc/self/fd/{fd}')"), "the host's lookup")
        home.run(["migrate", str(job.pid), "home"])
        assert ask(job, "os.read(fd, 4), os.close(fd)") == "(b'text', None)"
        assert is_reported(watcher, "file")


@pytest.mark.parametrize("parent", ["/dev/shm", "/tmp"], ids=["tmpfs", "disk"])
@pytest.mark.parametrize("how", AWAY)
def test_a_read_returns_what_a_mapping_at_home_has_stored_and_announced(home: Node, how: str, parent: str) -> None:
    top, sizes = new_directory(home, parent), {"small": 4096, "large": 1 << 20}
    with python(home, top) as writer, python(home, top, how) as reader:
        for name, size in sizes.items():
            ask(writer, f"(file := open('{name}', 'w+b')).truncate({size}), ({name} := mmap.mmap(file.fileno(), 0))")
        ask(writer, "(file := open('held.so.db', 'w+b')).truncate(4096)")  # only named like a library
        for number in range(1, 9):
            ask(writer, f"small.write_byte({number}), large.write_byte({number})")
            read = f"[open(name, 'rb').read({number})[-1] for name in {list(sizes)}]"
            assert ask(reader, read) == str([number, number])
        assert ask(reader, "os.pread(held := os.open('held.so.db', os.O_RDONLY), 1, 0)[0]") == "0"
        ask(writer, "(later := mmap.mmap(file.fileno(), 0))")
        for number in range(1, 9):
            ask(writer, f"later.write_byte({number})")
            assert ask(reader, f"os.pread(held, 1, {number - 1})[0]") == str(number)


@pytest.mark.parametrize(("parent", "is_written"), [slow("/dev/shm", False), ("/tmp", True)], ids=["tmpfs", "written"])
def test_a_read_returns_what_a_brief_mapping_has_stored(home: Node, parent: str, is_written: bool) -> None:
    """No search finds such a mapping.  It reads the page first, so on tmpfs its store changes no time."""
    top = new_directory(home, parent)
    with python(home, top) as writer, python(home, top, "placed") as reader:
        ask(writer, "(file := open('held', 'w+b')).truncate(4096)")
        ask(reader, f"(held := os.open('held', {'os.O_RDWR' if is_written else 'os.O_RDONLY'}))")
        for number in range(1, 5):
            ask(reader, "os.pwrite(held, b'own', 8)" if is_written else "select.select([], [], [], 2)")  # for a search
            ask(reader, "os.pread(held, 1, 0)")
            ask(writer, "(brief := mmap.mmap(file.fileno(), 0)).write_byte(brief[0] + 1), brief.close()")
            assert ask(reader, "os.pread(held, 1, 0)[0]") == str(number)


def test_a_job_keeps_its_pages_while_others_make_files_beside_its_own(home: Node) -> None:
    """A file on tmpfs may always have been stored to, but these names announce nothing to the job."""
    top = new_directory(home, "/dev/shm")
    with python(home, top) as other, python(home, top, "placed") as job:
        ask(other, "open('input', 'wb').write(bytes(1 << 22))")
        step = "sum(pages[::4096]), open(f'own{n}', 'w').close(), select.select([], [], [], 0.02)"
        faults = "int(open('/proc/self/stat').read().split()[11])"
        other.stdin.write(b"[(os.mkdir(str(n)), select.select([], [], [], 0.01)) for n in range(300)] and 0\n")
        ask(job, "len(pages := mmap.mmap(os.open('input', 0), 0, mmap.MAP_PRIVATE, mmap.PROT_READ))")
        assert ask(job, f"len({{({step}, {faults})[-1] for n in range(20)}}) <= 3, {IS_AWAY}") == "(True, True)"


@pytest.mark.parametrize("how", AWAY)
def test_a_change_through_another_link_is_seen_at_once(home: Node, how: str) -> None:
    top = new_directory(home, "/tmp")
    with python(home, top) as writer, python(home, top, how) as reader:
        ask(writer, "os.mkdir('in'), os.mkdir('out'), open('in/file', 'w').close()")
        assert ask(reader, "os.path.getsize('in/file')") == "0"
        ask(writer, "os.link('in/file', 'out/link'), (link := open('out/link', 'ab', 0))")
        for number in range(1, 9):
            ask(writer, "link.write(b'x')")
            assert ask(reader, "os.path.getsize('in/file'), len(open('in/file').read())") == str((number, number))


@pytest.mark.parametrize(
    ("how", "first_use"),
    [("moved", "os.listdir()"), ("placed", "os.remove('file'), open('file', 'w').close()")],
    ids=["listed", "created"],
)
def test_so_is_the_new_link_of_a_file_that_the_job_has_not_looked_up(home: Node, how: str, first_use: str) -> None:
    top, other = new_directory(home, "/tmp"), new_directory(home, "/tmp")
    with python(home, top) as writer, python(home, top, how) as reader:
        ask(writer, "open('file', 'w').close()")
        assert ask(reader, f"({first_use}, os.stat('file').st_nlink)[-1]") == "1"
        ask(writer, f"os.link('file', '{other}/link'), open('{other}/link', 'ab', 0).write(b'x')")
        assert ask(reader, "os.stat('file').st_nlink, os.path.getsize('file')") == "(2, 1)"


def test_a_move_outlasts_a_change_of_an_open_files_permissions(home: Node) -> None:
    top = new_directory(home, "/tmp")
    with python(home, top, "unlocked") as job, contextlib.ExitStack() as stack:
        ask(job, "(fd := os.open('log', os.O_RDWR | os.O_CREAT, 0o644))")
        with held(home, "home-dumped") as reached:
            move = stack.enter_context(home.popen(["migrate", str(job.pid), "2"]))
            reached()
            home.path_of(f"{top}/log").chmod(0o600)
        assert move.wait() == 0
        assert ask(job, "os.write(fd, b'line'), oct(os.fstat(fd).st_mode)") == "(4, '0o100600')"


def follow(home: Node, how: str, *program: str, also: str = "0", record_bytes: int = 1) -> str:
    """`also`: what the writer at home does after each record."""
    writer = ["env", f"ALSO={also}", f"BYTES={record_bytes}", "nomig", PYTHON, "-c", APPENDS]
    command = [*writer, *LAUNCHERS[how], PYTHON, "-c", *program]
    return home.run(command, user=USER, directory=new_directory(home, "/tmp")).stdout


@pytest.mark.parametrize("how", AWAY)
def test_a_job_finds_each_announced_record_of_a_file_that_keeps_growing(home: Node, how: str) -> None:
    assert follow(home, how, FOLLOWS) == "[] [] True\n"


@pytest.mark.parametrize(
    ("how", "also"),
    [("moved", "os.fchmod(fd, 0o644)"), ("placed", RENAMES), slow("moved", LINKS), slow("placed", "os.utime(fd)")],
)
def test_so_does_a_job_whose_file_is_changed_in_other_ways_too(home: Node, how: str, also: str) -> None:
    assert follow(home, how, FOLLOWS_TWICE, "time.sleep(99)", also=also) == "[] True\n"


@pytest.mark.parametrize(
    ("how", "before"),
    [("moved", "0"), slow("placed", "os.fstat(fd)"), slow("moved", "libc.statx(fd, b'', 4096, 0xFFF, room)")],
)
def test_so_does_a_job_that_maps_each_record(home: Node, how: str, before: str) -> None:
    new_modes = "os.fchmod(fd, 0o644 if _ // 5 % 2 else 0o640)"
    assert follow(home, how, MAPS, before, also=new_modes, record_bytes=4096) == "[] True\n"


@pytest.mark.parametrize(
    ("how", "use", "stays_away"),
    [
        ("moved", "os.listdir(), open('new', 'w').close(), os.unlink('new')", True),
        ("placed", "os.pwrite(fd, b'x', 0)", False),
        slow("moved", "os.pwrite(fd, b'x', 0)", False),
        slow("moved", "os.fchmod(fd, 0o644)", False),
        slow("placed", RENAMES, True),
        slow("moved", "os.pread(fd, 9999, 0).strip(b'x') and wrong.append(0)", True),
        *(slow(how, LINKS, False) for how in AWAY),
        *(slow(how, use, True) for how in AWAY for use in ("os.pread(fd, 1, size)", "os.stat('file')")),
    ],
)
def test_so_does_a_job_in_which_another_thread_uses_that_file(home: Node, how: str, use: str, stays_away: bool) -> None:
    """After a recall the balancer may move it again."""
    assert follow(home, how, FOLLOWS_TWICE, use).startswith("[] True" if stays_away else "[] ")


@pytest.mark.parametrize(
    "grow", ["os.pwrite(fd, b'x', n)", slow("os.ftruncate(fd, n)"), slow("os.posix_fallocate(fd, 0, n)")]
)
def test_threads_that_make_their_own_file_grow_stay_away(home: Node, grow: str) -> None:
    with python(home, new_directory(home, "/tmp"), "moved") as job:
        ask(job, "(fd := os.open('file', os.O_CREAT | os.O_RDWR))")
        ask(job, "(pool := __import__('concurrent.futures').futures.ThreadPoolExecutor(1))")
        steps = f"({grow}, pool.submit(os.pread, fd, 1, n - 1).result())[1]"
        assert ask(job, f"all({steps} for n in range(1, 9999, 500)), {IS_AWAY}") == "(True, True)"


def test_a_placed_job_stays_away_for_a_file_that_an_earlier_job_has_begun(home: Node) -> None:
    """As in a build of Go, whose driver appends to the compiler's output."""
    placed = f'mosrun -l -2 {PYTHON} -Sc "$1"'
    script = f"for n in 1 2 3 4; do {placed}; echo home >>file; done"
    step = f"file = open('file', 'r+'); size = len(file.read()); file.write('away'); print(size, {IS_AWAY})"
    command = ["nomig", "sh", "-ec", f": >file; {script}", "sh", step]
    ended = home.run(command, user=USER, directory=new_directory(home, "/tmp"))
    assert ended.stdout == "0 True\n9 True\n18 True\n27 True\n"


def test_a_walk_sets_the_access_times_of_only_the_directories_that_it_lists(home: Node) -> None:
    top = new_directory(home, "/tmp")
    home.run(["sh", "-ec", "mkdir a b c d; touch -a -d @1000 *"], user=USER, directory=top)
    with python(home, top, "moved") as job:
        home.wait_for(lambda: home.run(["find", top, "-prune", "!", "-newerct", "-2 seconds"]).stdout, "an old ctime")
        ask(job, "[os.listdir(name) for name in '.abc'], os.mkdir('later')")
    assert [name for name in "abcd" if home.path_of(f"{top}/{name}").stat().st_atime > 1000] == [*"abc"]


@pytest.fixture
def point(home: Node) -> Iterator[str]:
    yield (directory := new_directory(home, "/tmp"))
    home.run(["umount", "--lazy", "--recursive", directory], check=False)


@pytest.mark.parametrize(
    ("how", "use", "mounts"),
    [*((how, "os.stat('tracing')", False) for how in AWAY), ("moved", "os.listdir('tracing')", True)],
)
def test_an_automount_point_is_mounted_only_if_the_job_enters_it(
    home: Node, point: str, how: str, use: str, mounts: bool
) -> None:
    """debugfs has such a point on every kernel.  A file server hides only the debugfs that it finds at its start."""
    with python(home, "/tmp", how, "root") as job:
        home.run(["mount", "-t", "debugfs", "none", point])
        ask(job, f"os.chdir({point!r})")
        assert ask(job, f"'tracing' in os.listdir(), {IS_AWAY}") == "(True, True)"
        ask(job, use)
        assert (f"{point}/tracing" in home.run(["sh", "-c", "cat /proc/[0-9]*/mounts"], check=False).stdout) == mounts
        assert ask(job, IS_AWAY) == "False"


@pytest.mark.parametrize("output", ["/dev/null", "log"])
def test_a_file_system_can_be_unmounted_as_soon_as_a_moved_job_has_ended(home: Node, point: str, output: str) -> None:
    job = "migrate $$ 2; mkdir a; echo text > a/file; cat a/file; grep Seccomp: /proc/self/status"
    run = f"runuser -u {USER} -- nomig mosrun -l sh -ec '{job}' 2> {output}"
    script = f"mount -t tmpfs none {point}; cd {point}; {run}; cd /; umount {point}"
    assert home.run(["sh", "-ec", script]).stdout.split() == ["text", "Seccomp:", "2"]
