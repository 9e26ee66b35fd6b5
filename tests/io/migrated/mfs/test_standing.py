"""A standing connection: a new job sees all that has happened at home, and home all that a job has done."""

import contextlib
import fcntl
import mmap
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from migrated.linux import fs_syscalls
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.server import ops_directories
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.standing import leases
from omlab.kernel import MS_SHARED
from tests.support.mfs_lab import AWAY, HOME, NATIVE, USER, Lab, as_user, eventually, in_lab, mounted
from tests.support.mfs_script import Script, picture

pytestmark = [pytest.mark.root, pytest.mark.fuse]
STANDING = ServerConfig(ServerMode.STANDING)
SETTLED_S = 1.1
IN_OPEN, IN_Q_OVERFLOW, MAP_LOCKED = 0x20, 0x4000, 0x2000


def standing(**more: object) -> contextlib.AbstractContextManager[Lab]:
    return mounted(options=STANDING, locks=Locks(), **more)


@contextlib.contextmanager
def without_home(lab: Lab) -> Iterator[None]:
    """Fails if a request in here needs home."""
    os.kill(lab.server_pid, signal.SIGSTOP)
    rescue = threading.Timer(15, os.kill, (lab.server_pid, signal.SIGCONT))
    rescue.start()
    yield
    assert rescue.is_alive(), "a request has waited for home"
    rescue.cancel()
    os.kill(lab.server_pid, signal.SIGCONT)


def kept_in_memory(path: Path) -> mmap.mmap:
    """A kernel that reclaims idle pages would otherwise read the file from home again."""
    with open(path, "rb") as file:
        return mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE | MAP_LOCKED, mmap.PROT_READ)


def overwrite(path: Path, data: bytes = b"new", mode: str = "r+b") -> None:
    with open(path, mode) as file:
        file.write(data)


def renamed_over(path: Path) -> None:
    path.with_name("draft").write_bytes(b"new")
    path.with_name("draft").rename(path)


def directory_replaced(path: Path) -> None:
    path.parent.rename(f"{path.parent}.old")
    path.parent.mkdir()
    path.write_bytes(b"new")


def same_size_and_mtime(path: Path) -> None:
    before = path.stat()
    overwrite(path)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def through_a_mapping(path: Path) -> None:
    with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:] = b"new"


def elsewhere(path: Path) -> Path:
    """Another name for the file, in a directory that the host has never seen."""
    (link := HOME / "links" / path.parent.name).hardlink_to(path)
    return link


def mounted_over(path: Path) -> None:
    fs_syscalls.mount("none", str(path.parent), "tmpfs", 0, "")
    path.write_bytes(b"new")


CHANGES: dict[str, Callable[[Path], object]] = {
    "rewritten": lambda path: path.write_bytes(b"new"),
    "appended": lambda path: overwrite(path, b"more", "ab"),
    "renamed over": renamed_over,
    "removed": Path.unlink,
    "created": lambda path: path.with_name("missing").write_bytes(b"new"),
    "directory replaced": directory_replaced,
    "through a mapping": through_a_mapping,
    "same size and mtime": same_size_and_mtime,
    "through a link elsewhere": lambda path: overwrite(elsewhere(path), b"longer"),
    "same size and mtime, through a link elsewhere": lambda path: same_size_and_mtime(elsewhere(path)),
    "mode, through a link elsewhere": lambda path: elsewhere(path).chmod(0o664),
    "mounted over": mounted_over,
}


def view(directory: Path) -> list[object]:
    """What a job finds in the directory. It asks for the attributes first, before an open could refresh them."""
    found: list[object] = []
    for path in (directory / "file", directory / "missing"):
        try:
            status = path.stat()
            found += status.st_size, status.st_mtime_ns, status.st_mode, status.st_nlink, path.read_bytes()
        except FileNotFoundError:
            found.append(None)
    return [*found, sorted(os.listdir(directory))]


@pytest.mark.parametrize("files", ["settled", "just written", "beyond the limit", "of the system", "installed"])
def test_a_job_sees_every_earlier_change_at_home(tmp_path: Path, files: str) -> None:
    is_system = files in ("of the system", "installed")
    home, away = (root / "usr" if files == "installed" else root for root in (HOME, AWAY))

    def work() -> None:
        if files == "beyond the limit":
            leases.MAX_NAMES = 2  # type: ignore[misc]
        fs_syscalls.mount("none", str(HOME), None, MS_SHARED)
        (HOME / "links").mkdir()
        for name in CHANGES:
            (home / name).mkdir(parents=True)
            (home / name / "file").write_bytes(b"old")
            if is_system:  # the host's kernel caches the names that are missing there
                os.utime(home / name, (0, 0))
        time.sleep(0 if files == "just written" else SETTLED_S)
        with standing(user=USER if is_system else 0) as lab:
            for name, change in CHANGES.items():
                for _ in range(4):
                    lab.before_job()
                    before = view(away / name)
                assert lab.news is not None
                lab.news.rest()
                change(home / name / "file")
                lab.before_job()
                assert view(away / name) == view(home / name) != before, name

    in_lab(tmp_path, work)


def test_a_name_that_comes_and_goes_is_seen_as_it_is(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "NAME").touch()
        with standing() as lab:
            for root in (HOME, AWAY, HOME):
                for exists in (True, False):
                    (root / "name").touch() if exists else (root / "name").unlink()
                    lab.before_job()
                    assert [(AWAY / name).exists() for name in ("name", "name", "NAME")] == [exists, exists, True]

    in_lab(tmp_path, work)


def test_a_running_job_sees_a_change_that_inotify_does_not_report(tmp_path: Path) -> None:
    def work() -> None:
        for name in ("links", "tree"):
            (HOME / name).mkdir()
        (HOME / "tree/file").write_bytes(b"old")
        time.sleep(SETTLED_S)
        with standing() as lab:
            assert lab.news is not None
            lab.news.rest()
            lab.before_job()
            assert (AWAY / "tree/file").stat().st_size == 3
            overwrite(elsewhere(HOME / "tree/file"), b"longer")
            eventually(lambda: (AWAY / "tree/file").stat().st_size == 6, "no check has run", leases.RESTING_S - 2)

    in_lab(tmp_path, work)


def test_home_sees_all_that_a_job_has_done(tmp_path: Path) -> None:
    def job(data: bytes) -> None:
        shutil.copy("/bin/true", AWAY / "program")
        os.write(os.open(AWAY / "left open", os.O_CREAT | os.O_TRUNC | os.O_WRONLY), data)
        fd = os.open(AWAY / "mapped", os.O_CREAT | os.O_RDWR)
        fcntl.flock(fd, fcntl.LOCK_EX)
        os.ftruncate(fd, len(data))
        memory = mmap.mmap(fd, 0)
        memory[:] = data
        os._exit(0)

    def work() -> None:
        with standing() as lab:
            for size in range(1, 400_000, 20_000):
                data = os.urandom(size)
                if not (pid := os.fork()):
                    job(data)
                assert os.waitpid(pid, 0)[1] == 0
                lab.after_job()
                with open(HOME / "mapped", "rb") as mapped:
                    fcntl.flock(mapped, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    assert mapped.read() == (HOME / "left open").read_bytes() == data
                subprocess.run([HOME / "program"], check=True)

    in_lab(tmp_path, work)


def test_a_late_write_reaches_home_when_asked_for_and_by_itself(tmp_path: Path) -> None:
    def work() -> None:
        with standing() as lab, open(AWAY / "log", "wb", buffering=0) as log:
            log.write(b"one")
            lab.after_job()
            assert (HOME / "log").read_bytes() == b"one"
            log.write(b"two")
            eventually(lambda: (HOME / "log").read_bytes() == b"onetwo", "the write did not arrive")

    in_lab(tmp_path, work)


def test_a_late_write_waits_for_much_less_than_a_second(tmp_path: Path) -> None:
    """A SIGKILL drops it meanwhile.  The best of many attempts counts, since the machine may be busy."""

    def work() -> None:
        with standing(), open(AWAY / "log", "wb", buffering=0) as log:
            waits_s = []
            for size in range(1, 21):
                log.write(b"x")
                began = time.monotonic()
                if (HOME / "log").stat().st_size < size:  # else it had no credit, and has waited for home
                    eventually(lambda size=size: (HOME / "log").stat().st_size == size, "the write did not arrive")
                    waits_s.append(time.monotonic() - began)
            assert min(waits_s) < 0.5

    in_lab(tmp_path, work)


def test_a_warm_job_needs_no_answer_from_home(tmp_path: Path) -> None:
    def job() -> None:
        assert Path("header").read_bytes() == b"text"
        assert not Path("missing").exists()

    def work() -> None:
        (HOME / "include").mkdir()
        (HOME / "include/header").write_bytes(b"text")
        time.sleep(SETTLED_S)
        with standing() as lab, kept_in_memory(AWAY / "include/header"):
            os.chdir(AWAY / "include")
            for _ in range(3):
                job()
                lab.before_job()
            time.sleep(2.5 * STANDING.cache_s)
            with without_home(lab):
                job()
            os.chdir("/")

    in_lab(tmp_path, work)


def headers(*names: str) -> None:
    """Unchanging files that have been read before, as the headers of a system have."""
    for name in ("first", *names):
        (HOME / name).parent.mkdir(exist_ok=True)
        (HOME / name).write_bytes(b"old")
    time.sleep(SETTLED_S)
    for name in names:
        (HOME / name).read_bytes()


def test_a_lookup_neither_opens_a_file_nor_changes_its_access_time(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "unread").write_bytes(b"old")
        headers("second")
        atime_ns = (HOME / "unread").stat().st_atime_ns
        watch = fs_syscalls.inotify_init(os.O_NONBLOCK)
        fs_syscalls.inotify_add_watch(watch, str(HOME / "second"), IN_OPEN)
        with standing():
            (AWAY / "first").read_bytes()
            assert [(AWAY / name).stat().st_size for name in ("second", "unread")] == [3, 3]
        assert not list(fs_syscalls.inotify_events(watch))
        assert (HOME / "unread").stat().st_atime_ns == atime_ns

    in_lab(tmp_path, work)


def test_a_file_that_was_only_looked_up_is_read_as_it_is_now(tmp_path: Path) -> None:
    def work() -> None:
        fs_syscalls.mount("none", str(HOME), None, MS_SHARED)
        (HOME / "links").mkdir()
        headers(*(f"{name}/file" for name in CHANGES))
        with standing() as lab:
            (AWAY / "first").read_bytes()
            for name, change in CHANGES.items():
                assert (AWAY / name / "file").stat().st_size == 3
                change(HOME / name / "file")
                lab.before_job()
                assert view(AWAY / name) == view(HOME / name), name

    in_lab(tmp_path, work)


@pytest.mark.parametrize("is_reported", [True, False], ids=["by inotify", "after lost events"])
def test_a_system_directory_answers_for_missing_names_until_they_appear(tmp_path: Path, is_reported: bool) -> None:
    names = [f"missing-{number}" for number in range(4)]

    def work() -> None:
        if not is_reported:
            events = fs_syscalls.inotify_events
            fs_syscalls.inotify_events = lambda fd: [(-1, IN_Q_OVERFLOW, b"")] if list(events(fd)) else []
        (HOME / "include").mkdir()
        os.utime(HOME / "include", (0, 0))
        time.sleep(SETTLED_S)
        with standing(user=USER) as lab:
            assert not any((AWAY / f"include/other-{number}").exists() for number in range(4))
            with without_home(lab):
                assert not any((AWAY / "include" / name).exists() for name in names)
            os.kill(lab.pump_pid, signal.SIGSTOP)
            assert not (AWAY / "include" / names[0]).exists()  # the kernel has cached it
            os.kill(lab.pump_pid, signal.SIGCONT)
            for count, name in enumerate(names, 1):
                (HOME / "include" / name).touch()
                lab.before_job()
                assert [one for one in names if (AWAY / "include" / one).exists()] == names[:count]

    in_lab(tmp_path, work)


def test_a_directory_lease_serves_both_the_standing_shim_and_the_job(tmp_path: Path) -> None:
    def look_for(name: str) -> None:
        assert not (AWAY / "sources" / name).exists()

    def work() -> None:
        (HOME / "sources").mkdir()
        os.chown(HOME / "sources", USER, USER)
        time.sleep(SETTLED_S)
        with standing(user=USER) as lab:
            as_user(USER, lambda: look_for("first"))
            look_for("by root")
            with without_home(lab):
                as_user(USER, lambda: look_for("second"))
                look_for("third")

    in_lab(tmp_path, work)


def test_opens_under_one_lease_lock_each_other_out_and_outlive_the_name(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "file").write_bytes(data := os.urandom(300_000))
        (HOME / "file").read_bytes()
        time.sleep(SETTLED_S)
        with standing() as lab:
            first, second, third = (os.open(AWAY / "file", os.O_RDONLY) for _ in range(3))
            assert len(open_at_home(lab)) == 1
            fcntl.flock(first, fcntl.LOCK_EX)
            with pytest.raises(BlockingIOError):
                fcntl.flock(second, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.close(first)
            lab.after_job()
            fcntl.flock(second, fcntl.LOCK_EX | fcntl.LOCK_NB)
            (HOME / "file").unlink()
            lab.before_job()
            assert os.fstat(third).st_nlink == 0
            assert os.read(third, len(data)) == data
            os.close(second)
            os.close(third)
            assert not (AWAY / "file").exists()
            eventually(lambda: not open_at_home(lab), "home keeps the deleted file open")

    in_lab(tmp_path, work)


def open_at_home(lab: Lab) -> list[str]:
    found = []
    for link in Path(f"/proc/{lab.server_pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            found += [link.name] if os.readlink(link).startswith("/file") else []
    return found


def test_a_new_file_is_read_back_with_what_home_has_written_to_it(tmp_path: Path) -> None:
    def work() -> None:
        with standing() as lab:
            for number in range(20):
                with open(AWAY / str(number), "w+b", buffering=0) as file:
                    os.pwrite(file.fileno(), b"away", 5000)
                    assert os.pread(file.fileno(), 9000, 0) == bytes(5000) + b"away"
                    if number % 2:
                        lab.after_job()
                    time.sleep(0.02)  # only the mtime tells the kernel that an open file has changed
                    overwrite(HOME / str(number), b"home")
                    lab.before_job()
                    assert os.pread(file.fileno(), 9000, 0) == b"home" + bytes(4996) + b"away"
                    assert os.fstat(file.fileno()).st_mtime_ns == (HOME / str(number)).stat().st_mtime_ns

    in_lab(tmp_path, work)


@pytest.mark.slow
def test_the_cost_of_a_check_does_not_grow_with_the_tree(tmp_path: Path) -> None:
    def work() -> None:
        leases.MAX_NAMES = 50  # type: ignore[misc]
        for number in range(2000):
            (HOME / str(number)).touch()
        time.sleep(SETTLED_S)
        with standing() as lab:

            def check_ns() -> int:
                before = int(Path(f"/proc/{lab.server_pid}/schedstat").read_text().split()[0])
                lab.before_job()
                time.sleep(0.02)
                return int(Path(f"/proc/{lab.server_pid}/schedstat").read_text().split()[0]) - before

            for number in range(2000):
                (AWAY / str(number)).stat()
            eventually(lambda: check_ns() < 1_500_000, "the check takes as long as 2000 calls of stat", 20)

    in_lab(tmp_path, work)


def installed(count: int) -> list[str]:
    """Names whose changes inotify reports: directories, system files and symbolic links."""
    names = [f"usr/{number}/{name}" for number in range(count) for name in ("file", "link")]
    for number in range(count):
        (HOME / f"usr/{number}").mkdir(parents=True)
        (HOME / f"usr/{number}/file").write_bytes(b"old")
        (HOME / f"usr/{number}/link").symlink_to("file")
    return names


def test_a_check_compares_only_what_inotify_has_reported_or_does_not_cover(tmp_path: Path) -> None:
    def work() -> None:
        calls, stays = memoryview(mmap.mmap(-1, 8)).cast("q"), leases.StandingLeases._stays

        def counted(*arguments: object) -> bool:
            calls[0] += 1
            return stays(*arguments)

        def compared_by_a_check() -> int:
            before = calls[0]
            lab.before_job()
            return calls[0] - before

        leases.StandingLeases._stays, leases.StandingLeases.poll = counted, lambda self, now: self.take()
        names = installed(20)
        (HOME / "data").write_bytes(b"old")
        time.sleep(SETTLED_S)
        with standing() as lab:
            for name in (*names, "data"):
                (AWAY / name).lstat()
            assert compared_by_a_check() > len(names)  # once, for the changes before the watches
            assert compared_by_a_check() == 1
            with open(HOME / "data", "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
                memory[:] = b"new"  # no event reports this
                lab.before_job()
                assert (AWAY / "data").stat().st_mtime_ns == (HOME / "data").stat().st_mtime_ns

    in_lab(tmp_path, work)


def test_a_listing_of_an_installed_directory_is_kept_until_it_changes(tmp_path: Path) -> None:
    def work() -> None:
        reads, read = memoryview(mmap.mmap(-1, 8)).cast("q"), ops_directories._read

        def counted(*arguments: object) -> object:
            reads[0] += 1
            return read(*arguments)

        ops_directories._read = counted
        paths = [Path(name) for name in installed(1)]
        directory, names = paths[0].parent, {path.name for path in paths}
        time.sleep(SETTLED_S)
        with standing() as lab:
            assert set(os.listdir(AWAY / directory)) == names
            reads[0] = 0
            time.sleep(1.5 * STANDING.cache_s)
            lab.before_job()
            assert (set(os.listdir(AWAY / directory)), reads[0]) == (names, 0)
            (HOME / directory / "new").touch()
            assert set(os.listdir(AWAY / directory)) == {*names, "new"}

    in_lab(tmp_path, work)


def test_a_watch_ends_when_the_host_forgets_its_inode(tmp_path: Path) -> None:
    def work() -> None:
        def watches() -> int:
            lab.after_job()
            count = 0
            for info in Path(f"/proc/{lab.server_pid}/fdinfo").iterdir():
                with contextlib.suppress(FileNotFoundError):
                    count += info.read_text().count("inotify wd:")
            return count

        names = installed(5)
        time.sleep(SETTLED_S)
        with standing() as lab:
            for name in names:
                (AWAY / name).lstat()
            assert watches() == len(["/", "usr"]) + 5 + len(names)
            (HOME / "usr").rename(HOME / "other")
            lab.before_job()
            assert not (AWAY / "usr").exists()
            eventually(lambda: watches() == 1, "the server keeps its watches")

    in_lab(tmp_path, work)


@pytest.mark.parametrize("seed", range(2))
def test_random_operations_have_the_results_of_a_local_disk(tmp_path: Path, seed: int) -> None:
    def compare() -> None:
        assert Script(seed).run(AWAY, 1500) == Script(seed).run(NATIVE, 1500)

    def work() -> None:
        with standing(user=USER) as lab:
            as_user(USER, compare)
            lab.after_job()
            assert picture(HOME) == picture(NATIVE)

    in_lab(tmp_path, work)
