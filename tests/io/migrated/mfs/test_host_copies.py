"""Large system files are read from the host's disk if, and for as long as, they are equal to home's."""

import contextlib
import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.content_digests import record_trees
from migrated.mfs.server.open_fd_access import served_files
from tests.support.mfs_lab import AWAY, HOME, NATIVE, Lab, eventually, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]
SIZE = 2 << 20
DATA, OTHER = os.urandom(SIZE), os.urandom(SIZE)
HOST = NATIVE


@contextlib.contextmanager
def connected(*, standing: bool = False) -> Iterator[Lab]:
    time.sleep(2.1)  # a file that has just changed gets no digest
    with mounted(options=ServerConfig(ServerMode.STANDING if standing else ServerMode.BODY), host_root=HOST) as lab:
        yield lab


def install(path: str, at_home: bytes = DATA, on_host: bytes | None = DATA) -> None:
    (HOST / "run").mkdir(exist_ok=True)
    for root, data in ((HOME, at_home), (HOST, on_host)):
        (root / path).parent.mkdir(exist_ok=True)
        if data is not None:
            (root / path).write_bytes(data)
            (root / path).chmod(0o644)
            os.utime(root / path, (0, 0))


def read_by_server(lab: Lab) -> int:
    return int(Path(f"/proc/{lab.server_pid}/io").read_text().split()[1])


def comes_from_home(lab: Lab, path: str) -> bool:
    with open(AWAY / path, "rb") as file:
        before = read_by_server(lab)
        assert file.read() == (HOME / path).read_bytes(), path
    return read_by_server(lab) - before >= SIZE


@pytest.mark.parametrize("standing", [False, True])
def test_only_equal_system_files_come_from_the_host(tmp_path: Path, standing: bool) -> None:
    def work() -> None:
        install("usr/same size and mtime", on_host=OTHER)
        install("usr/longer", on_host=DATA + b"\n")
        install("usr/missing", on_host=None)
        install("usr/link", on_host=None)
        alike = ("usr/equal", "usr/private on the host", "usr/private at home", "usr/of a user", "srv/elsewhere")
        for path in (*alike, "opt/listed"):
            install(path)
        (HOST / "usr/link").symlink_to("equal")
        (HOST / "usr/private on the host").chmod(0o600)
        (HOME / "usr/private at home").chmod(0o600)
        os.chown(HOST / "usr/of a user", 1000, 1000)
        (HOST / "run/mfs").mkdir()
        record_trees(HOST / "run", ["/opt/", "/sr"])
        with connected(standing=standing) as lab:
            paths = sorted(str(path.relative_to(HOME)) for path in HOME.glob("*/*"))
            assert [path for path in paths if not comes_from_home(lab, path)] == ["opt/listed", "usr/equal"]

    in_lab(tmp_path, work)


def test_a_change_on_either_node_sends_the_reads_of_an_open_file_home(tmp_path: Path) -> None:
    def work() -> None:
        for name in ("host", "home", "guest"):
            install(f"usr/{name}")
        with connected(), contextlib.ExitStack() as stack:
            files = {path.name: stack.enter_context(open(path, "r+b", buffering=0)) for path in AWAY.glob("usr/*")}
            assert {file.read(10) for file in files.values()} == {DATA[:10]}
            for path in (HOST / "usr/host", HOME / "usr/home"):
                with open(path, "r+b") as changed:
                    changed.write(OTHER)
            os.pwrite(files["guest"].fileno(), b"mine", SIZE - 10)
            assert os.pread(files["guest"].fileno(), 10, SIZE - 10) == b"mine" + DATA[-6:]
            assert os.pread(files["host"].fileno(), SIZE, 0) == DATA
            eventually(lambda: os.pread(files["home"].fileno(), SIZE, 0) == OTHER, "the change at home does not show")

    in_lab(tmp_path, work)


def test_home_reads_a_file_once_for_all_hosts(tmp_path: Path) -> None:
    def work() -> None:
        install("usr/equal")
        for is_first in (True, False):
            with connected() as lab:
                before = read_by_server(lab)
                assert (AWAY / "usr/equal").read_bytes() == DATA
                assert (read_by_server(lab) - before >= SIZE) == is_first

    in_lab(tmp_path, work)


def test_the_table_does_not_count_as_a_file_that_the_guest_has_open(tmp_path: Path) -> None:
    def work() -> None:
        install("usr/equal")
        with connected() as lab, open(AWAY / "usr/equal", "rb"):
            (table,) = (HOST / "run/mfs").iterdir()
            served = served_files(lab.server_pid)
            for path, is_served in ((HOME / "usr/equal", True), (table, False)):
                assert ((path.stat().st_dev, path.stat().st_ino) in served) == is_served

    in_lab(tmp_path, work)
