"""Which files a node reads for their digests: ahead of a build, after a restart, and after a change."""

import asyncio
import contextlib
import hashlib
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from migrated.linux.records import UnreadableRecord
from migrated.mfs.protocol import content_digests
from migrated.mfs.protocol.content_digests import DigestTable, FileDigest, record_trees
from migrated.mfs.protocol.stored_digests import FILE_NAME, restore_digests, store_digests
from omdiscd.services.digests_ahead import digest_programs
from omdiscd.services.kept_digests import KeptDigests
from omprotocol.paths import Paths
from tests.support.placer_rig import until

ENTRY = FileDigest(1, 2, 1_700_000_000_123_456_789, 3, b"d" * 32)


@pytest.fixture
def paths(tmp_path: Path) -> Paths:
    (tmp_path / "run/mfs").mkdir(parents=True)
    return Paths(tmp_path / "run", tmp_path)


@contextlib.contextmanager
def table_of(paths: Paths) -> Iterator[DigestTable]:
    with contextlib.closing(DigestTable(paths.run_dir)) as table:
        yield table


def entries(paths: Paths) -> list[FileDigest]:
    with table_of(paths) as table:
        return table.entries()


def shut_down(paths: Paths) -> None:
    store_digests(paths)
    (paths.run_dir / "mfs" / content_digests.TABLE_NAME).unlink()


def overwrite(path: Path, data: bytes) -> None:
    """Keeps inode, size and mtime.  A file gets a digest only once its ctime is old, so that always changes."""
    before = path.stat()
    while path.stat().st_ctime_ns == before.st_ctime_ns:
        path.write_bytes(data)
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def upgrade(path: Path, data: bytes) -> None:
    shutil.copy2(path, new := path.with_suffix(".new"))
    overwrite(new, data)
    new.replace(path)


@pytest.mark.parametrize("change", [overwrite, upgrade])
def test_after_a_restart_a_file_is_read_only_if_it_has_changed(
    paths: Paths, tmp_path: Path, change: Callable[[Path, bytes], None]
) -> None:
    def is_read_after_restart() -> bool:
        shut_down(paths)
        restore_digests(paths)
        with table_of(paths) as table, path.open("rb") as file:
            is_read = table.digest_ahead(file.fileno(), path.stat())
            assert table.digest(file.fileno(), path.stat()) == hashlib.sha256(file.read()).digest()
        return is_read

    (path := tmp_path / "program").write_bytes(b"old")
    assert [is_read_after_restart() for _ in range(3)] == [True, False, False]
    change(path, b"new")
    assert [is_read_after_restart() for _ in range(2)] == [True, False]


def test_a_ctime_from_a_system_image_does_not_survive(paths: Paths) -> None:
    with table_of(paths) as table:
        table.add(ENTRY)
        table.add(ENTRY._replace(inode=7, ctime_ns=1_700_000_000 * 10**9))
    shut_down(paths)
    restore_digests(paths)
    assert entries(paths) == [ENTRY]


@pytest.mark.parametrize(
    ("old", "new"),
    [(b"ZGRk", b"ZGRl"), (b"[[1,", b"[[-1,"), (b'"}', b""), (b'"version":1', b'"version":2'), (b"files", b"programs")],
)
def test_a_damaged_or_foreign_file_is_removed_unused(paths: Paths, old: bytes, new: bytes) -> None:
    with table_of(paths) as table:
        table.add(ENTRY)
    shut_down(paths)
    file = paths.state_dir / FILE_NAME
    file.write_bytes(file.read_bytes().replace(old, new, 1))
    with pytest.raises(UnreadableRecord):
        restore_digests(paths)
    assert (entries(paths), file.exists()) == ([], False)


async def test_the_file_exists_only_while_the_daemon_is_stopped(paths: Paths) -> None:
    with table_of(paths) as table:
        table.add(ENTRY)
    shut_down(paths)
    service = asyncio.create_task(KeptDigests(paths).run())
    await until(lambda: entries(paths) == [ENTRY])
    assert not (paths.state_dir / FILE_NAME).exists()
    service.cancel()
    await asyncio.wait([service])
    (paths.run_dir / "mfs" / content_digests.TABLE_NAME).unlink()
    restore_digests(paths)
    assert entries(paths) == [ENTRY]


@pytest.mark.root
def test_programs_and_their_libraries_are_read_ahead_once(
    paths: Paths, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(content_digests, "_SETTLED_NS", -(10**9))
    monkeypatch.setattr(content_digests, "_SLOTS", 1 << 30)  # no two files share a slot
    (tools := tmp_path / "tools").mkdir()
    record_trees(paths.run_dir, [str(tools)])
    for path in (tools / "program", tools / "of a user", tmp_path / "elsewhere"):
        shutil.copy("/bin/true", path)
    os.chown(tools / "of a user", 1000, 1000)
    (tools / "link").symlink_to("program")
    (tools / "dangling").symlink_to("missing")
    patterns = [f"{tools}/*", f"{tmp_path}/elsewhere"]
    with table_of(paths) as table:
        program, *libraries = digest_programs(table, patterns)
        assert program == str(tools / "program")
        assert any("/libc." in path for path in libraries)
        assert all(path.startswith("/usr/lib") for path in libraries)
        assert digest_programs(table, patterns) == []
        upgrade(tools / "program", Path("/bin/false").read_bytes())
        assert digest_programs(table, patterns) == [program]
