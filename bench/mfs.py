"""Benchmark of MFS against the native file system, and against sshfs over the same link.

    python -m bench.mfs [--rounds N] [--row TEXT] [--no-sshfs] [--bytes N]

Column "away" is a migrated process accessing its home node's files. Column "/mfs" is any user accessing another node's
files through /mfs. Needs root, /dev/fuse and, for the comparison, the Debian packages sshfs and openssh-server.

Everything runs in private mount and network namespaces, over loopback. MFS uses TLS 1.3, sshfs its default cipher.
"cold" means a fresh mount with empty client caches; the server's cache is always warm. The workload and the file
servers run as an ordinary user, because the kernel skips some checks for the owner of /.

Each figure is the median over the rounds, and each round starts with a different file system. Since machine speed
drifts, a ratio is the median of the per-round ratios. Above 1, MFS is faster.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from bench.mfs_mounts import NOBODY, away, cluster, cluster_server, native, ssh_server, sshfs
from migrated.linux import fs_syscalls

CLONE_NEWNET = 0x40000000
FILES = 2000
PASSES = 50
LATER_S = 1.1
"""Longer than the kernel's cache timeout for both MFS and sshfs. sshfs also has its own cache of 20 s."""
HELLO = '#include <stdio.h>\nint main(void) { puts("hello"); return 0; }\n'


@dataclass(frozen=True)
class Row:
    """One benchmark. `run(root, dir)` returns seconds; the table shows `amount` per second, or ms if `amount` is 0.

    `root` is where the server's whole tree is mounted, and `dir` is the benchmark's working directory below it.
    """

    name: str
    run: Callable[[Path, Path], float]
    amount: float
    unit: str
    cold: bool


def timed(work: Callable[[], object]) -> float:
    start = time.perf_counter()
    work()
    return time.perf_counter() - start


def stat_all(root: Path, where: Path) -> float:
    paths = [f"{where}/tree/d{n % 20}/f{n}" for n in range(FILES)]
    return timed(lambda: [os.stat(path) for path in paths])


def again(run: Callable[[Path, Path], float], after_s: float = 0.0) -> Callable[[Path, Path], float]:
    def second(root: Path, where: Path) -> float:
        run(root, where)
        time.sleep(after_s)
        return run(root, where)

    return second


def stat_again(root: Path, where: Path) -> float:
    """Time the fastest of many warm passes. A pass takes 10 ms, which other load on the machine can double."""
    stat_all(root, where)
    return min(stat_all(root, where) for _ in range(PASSES))


def stat_missing(root: Path, where: Path) -> float:
    def work() -> None:
        for number in range(FILES):
            with contextlib.suppress(FileNotFoundError):
                os.stat(f"{where}/tree/no{number}")

    return timed(work)


def open_read_close(root: Path, where: Path) -> float:
    def work() -> None:
        for number in range(FILES):
            fd = os.open(f"{where}/tree/d{number % 20}/f{number}", os.O_RDONLY)
            os.read(fd, 4096)
            os.close(fd)

    return timed(work)


def create(root: Path, where: Path) -> float:
    (where / "new").mkdir()

    def work() -> None:
        for number in range(1000):
            fd = os.open(f"{where}/new/{number}", os.O_CREAT | os.O_WRONLY)
            os.write(fd, b"x" * 100)
            os.close(fd)

    taken = timed(work)
    shutil.rmtree(where / "new")
    return taken


def unlink(root: Path, where: Path) -> float:
    (where / "new").mkdir()
    for number in range(1000):
        os.close(os.open(f"{where}/new/{number}", os.O_CREAT | os.O_WRONLY))

    def work() -> None:
        for number in range(1000):
            os.unlink(f"{where}/new/{number}")

    taken = timed(work)
    (where / "new").rmdir()
    return taken


def list_long(root: Path, where: Path) -> float:
    """Time `ls -lR`. It also reads each file's security label and ACL, which sshfs does not support."""
    return timed(lambda: subprocess.run(["ls", "-lR", where / "tree"], check=True, stdout=subprocess.DEVNULL))


def list_and_stat(root: Path, where: Path) -> float:
    def work() -> None:
        for number in range(20):
            with os.scandir(where / "tree" / f"d{number}") as entries:
                for entry in entries:
                    entry.stat(follow_symlinks=False)

    return timed(work)


def write_chunks(size: int, chunk: int, *, shuffled: bool = False) -> Callable[[Path, Path], float]:
    def run(root: Path, where: Path) -> float:
        data = os.urandom(chunk)
        offsets = list(range(0, size, chunk))
        if shuffled:
            random.Random(1).shuffle(offsets)

        def work() -> None:
            fd = os.open(where / "written", os.O_CREAT | os.O_WRONLY)
            for offset in offsets:
                os.pwrite(fd, data, offset)
            os.close(fd)

        taken = timed(work)
        os.unlink(where / "written")
        return taken

    return run


def read_big(root: Path, where: Path) -> float:
    def work() -> None:
        fd = os.open(where / "big", os.O_RDONLY)
        while os.read(fd, 1 << 20):
            pass
        os.close(fd)

    return timed(work)


def read_random(root: Path, where: Path) -> float:
    rng = random.Random(1)
    size = (where / "big").stat().st_size
    offsets = [rng.randrange(size // 4096) * 4096 for _ in range(FILES)]

    def work() -> None:
        fd = os.open(where / "big", os.O_RDONLY)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)
        for offset in offsets:
            os.pread(fd, 4096, offset)
        os.close(fd)

    return timed(work)


def command(*words: str, warm: bool) -> Callable[[Path, Path], float]:
    def run(root: Path, where: Path) -> float:
        inside = "/" + str(where.relative_to(root))
        argv = [word.replace("DIR", inside) for word in words]

        def work() -> None:
            subprocess.run(argv, check=True, env={"PATH": "/usr/bin:/bin"}, cwd=inside)

        with shut_into(root):
            if warm:
                work()
                work()
            return timed(work)

    return run


@contextlib.contextmanager
def acting_as(user: int) -> Iterator[None]:
    """Switch to `user`, for child processes too. The saved user ID stays 0 so that we can switch back."""

    def become(number: int) -> None:
        os.seteuid(0)
        os.setresgid(number, number, 0)
        os.setresuid(number, number, 0)

    before = os.geteuid()
    become(user)
    try:
        yield
    finally:
        become(before)


@contextlib.contextmanager
def shut_into(root: Path) -> Iterator[None]:
    os.chdir("/")
    with acting_as(0):
        os.chroot(root)
    try:
        yield
    finally:
        with acting_as(0):
            os.chroot(".")


def rows(size: int) -> list[Row]:
    mib = size / (1 << 20)
    python, gcc = ("/usr/bin/python3", "-c", "pass"), ("/usr/bin/gcc", "DIR/hello.c", "-o", "DIR/hello")
    return [
        Row("stat, cold", stat_all, FILES, "/s", True),
        Row("stat, again", stat_again, FILES, "/s", True),
        Row("stat, later", again(stat_all, LATER_S), FILES, "/s", True),
        Row("stat of missing names", stat_missing, FILES, "/s", True),
        Row("open, read, close, cold", open_read_close, FILES, "/s", True),
        Row("open, read, close, again", open_read_close, FILES, "/s", False),
        Row("create and write 100 B", create, 1000, "/s", False),
        Row("unlink", unlink, 1000, "/s", False),
        Row("list and stat, cold", list_and_stat, FILES, "entries/s", True),
        Row("ls -lR, cold", list_long, FILES, "entries/s", True),
        Row("ls -lR, later", again(list_long, LATER_S), FILES, "entries/s", True),
        Row("sequential write, 1 MiB", write_chunks(size, 1 << 20), mib, "MiB/s", False),
        Row("sequential write, 4 KiB", write_chunks(size // 8, 4096), mib / 8, "MiB/s", False),
        Row("random 4 KiB writes", write_chunks(size // 8, 4096, shuffled=True), size // 8 // 4096, "/s", False),
        Row("sequential read, cold", read_big, mib, "MiB/s", True),
        Row("sequential read, again", again(read_big), mib, "MiB/s", True),
        Row("random 4 KiB reads, cold", read_random, FILES, "/s", True),
        Row("python3 -c pass, cold", command(*python, warm=False), 0, "ms", True),
        Row("python3 -c pass, warm", command(*python, warm=True), 0, "ms", False),
        Row("gcc hello.c, cold", command(*gcc, warm=False), 0, "ms", True),
        Row("gcc hello.c, warm", command(*gcc, warm=True), 0, "ms", False),
    ]


def prepare(base: Path, size: int) -> Path:
    where = base / "work"
    for number in range(20):
        (where / "tree" / f"d{number}").mkdir(parents=True)
    for number in range(FILES):
        (where / "tree" / f"d{number % 20}" / f"f{number}").write_bytes(b"x" * 100)
    with open(where / "big", "wb") as file:
        for _ in range(size >> 20):
            file.write(os.urandom(1 << 20))
    (where / "hello.c").write_text(HELLO)
    for path in (where, *where.rglob("*")):
        os.chown(path, NOBODY, NOBODY)
    return where


def measure(row: Row, system: Callable[[Path], contextlib.AbstractContextManager[Path]], base: Path) -> float:
    with system(base) as root, acting_as(NOBODY):
        where = root / (base / "work").relative_to("/")
        if not row.cold:
            row.run(root, where)
        return row.run(root, where)


def show(row: Row, seconds: float) -> str:
    return f"{seconds * 1000:.1f}" if row.amount == 0 else f"{row.amount / seconds:.0f}"


def times_as_fast(ours_s: list[float], others_s: list[float]) -> float:
    return statistics.median(other_s / our_s for our_s, other_s in zip(ours_s, others_s, strict=True))


def main() -> None:
    parser = argparse.ArgumentParser(description="MFS beside native and sshfs")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--row", default="", help="only rows whose name contains this")
    parser.add_argument("--bytes", type=int, default=128 << 20, help="size of the large file")
    parser.add_argument("--no-sshfs", action="store_true")
    options = parser.parse_args()
    with_sshfs = not options.no_sshfs and shutil.which("sshfs") is not None
    if not options.no_sshfs and not with_sshfs:
        print("sshfs is not installed: its column is left out", file=sys.stderr)
    fs_syscalls.unshare(fs_syscalls.CLONE_NEWNS | CLONE_NEWNET)
    fs_syscalls.mount("none", "/", None, fs_syscalls.MS_REC | fs_syscalls.MS_PRIVATE)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory(prefix="bench-mfs-", dir="/var/tmp") as name, contextlib.ExitStack() as stack:
        base = Path(name)
        base.chmod(0o755)
        prepare(base, options.bytes)
        stack.enter_context(cluster_server(base))
        systems = {"native": native, "away": away, "/mfs": cluster}
        if with_sshfs:
            stack.enter_context(ssh_server(base))
            systems["sshfs"] = sshfs
        pairs = [(ours, other) for other in ("native", "sshfs") if other in systems for ours in ("away", "/mfs")]
        heads = "".join(f"{ours + ':' + other:>13}" for ours, other in pairs)
        print(f"{'':26} {'unit':>9} " + " ".join(f"{name:>9}" for name in systems) + heads)
        for row in rows(options.bytes):
            if options.row not in row.name:
                continue
            taken: dict[str, list[float]] = {name: [] for name in systems}
            turns = deque(systems)
            for _ in range(options.rounds):
                for label in turns:
                    taken[label].append(measure(row, systems[label], base))
                turns.rotate()
            middle = {label: statistics.median(values) for label, values in taken.items()}
            ratios = "".join(f"{times_as_fast(taken[ours], taken[other]):13.2f}" for ours, other in pairs)
            cells = " ".join(f"{show(row, middle[label]):>9}" for label in systems)
            print(f"{row.name:26} {row.unit:>9} {cells}{ratios}", flush=True)


if __name__ == "__main__":
    main()
