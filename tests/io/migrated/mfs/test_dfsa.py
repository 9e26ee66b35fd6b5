"""A directory has a fingerprint only while it is unchanged and the helper process is running."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import msgspec
import pytest

from migrated.mfs.dfsa import mount_point
from migrated.mfs.dfsa.identical import IdenticalSpec, fingerprints
from migrated.mfs.dfsa.tree_changes import TreeChanges
from tests.support.mfs_lab import eventually

CODE = "from migrated.mfs.dfsa import identical; {}; identical.main()"


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    top = tmp_path / "same"
    for name in ("a/b", "a/__pycache__"):
        (top / name).mkdir(parents=True)
    for name in ("a/b/file", "a/b/other"):
        (top / name).write_text("text")
    return top


@contextmanager
def kept(run_dir: Path, top: str, setup: str = "pass") -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-c", CODE.format(setup)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdin is not None
            process.stdin.write(msgspec.json.encode(IdenticalSpec((top,), str(run_dir))))
            process.stdin.close()
            eventually(lambda: top in fingerprints(run_dir), "the fingerprint")
            yield process
        finally:
            process.kill()


@pytest.fixture
def keeper(tmp_path: Path, tree: Path) -> Iterator[subprocess.Popen[bytes]]:
    (tmp_path / "mfs").mkdir()
    with kept(tmp_path, str(tree)) as process:
        yield process


CHANGES: dict[str, Callable[[Path], object]] = {
    "made": lambda tree: (tree / "a/new").touch(),
    "deleted": lambda tree: (tree / "a/b/file").unlink(),
    "renamed": lambda tree: (tree / "a/b").rename(tree / "a/c"),
    "overwritten in place": lambda tree: os.pwrite(os.open(tree / "a/b/file", os.O_WRONLY), b"next", 0),
    "made executable": lambda tree: (tree / "a/b/file").chmod(0o755),
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_any_change_withdraws_the_fingerprint(
    tmp_path: Path, tree: Path, keeper: object, change: Callable[[Path], object]
) -> None:
    change(tree)
    eventually(lambda: not fingerprints(tmp_path), "the end of the fingerprint")


def test_a_changed_tree_gets_a_new_fingerprint(tmp_path: Path, tree: Path, keeper: object) -> None:
    before = fingerprints(tmp_path)
    (tree / "a/new").touch()
    eventually(lambda: not fingerprints(tmp_path), "the end of the fingerprint")
    eventually(lambda: str(tree) in fingerprints(tmp_path), "another fingerprint")
    assert fingerprints(tmp_path) != before


@pytest.mark.parametrize("is_system_tree", [False, True])
def test_a_copy_of_usr_matches_only_with_the_same_inode_numbers(
    tmp_path: Path, tree: Path, is_system_tree: bool
) -> None:
    (tmp_path / "mfs").mkdir()
    digests = set()
    for top in map(str, (tree, shutil.copytree(tree, tmp_path / "copy"))):
        with kept(tmp_path, top, f"identical.SYSTEM_TREE = {top!r}" if is_system_tree else "pass"):
            digests.add(fingerprints(tmp_path)[top])
    assert len(digests) == (2 if is_system_tree else 1)


def test_pycache_is_ignored(tree: Path) -> None:
    with closing(TreeChanges("__pycache__")) as changes:
        changes.add(str(tree / "a/b"), "top")
        (tree / "a/b/__pycache__").mkdir()
        assert changes.wait(0) == set()
        (tree / "a/b/new").touch()
        assert changes.wait(0) == {"top"}


def test_fingerprints_are_ignored_after_the_helper_exits(
    tmp_path: Path, tree: Path, keeper: subprocess.Popen[bytes]
) -> None:
    os.kill(keeper.pid, signal.SIGKILL)
    keeper.wait()
    assert fingerprints(tmp_path) == {}


@pytest.mark.parametrize(
    ("at_home", "on_host", "is_bound"),
    [
        ("/mfs", "/mfs", True),
        ("/net", "/net", True),
        ("/net", "/mfs", False),
        ("", "/mfs", False),
        (None, "/mfs", True),
        ("/mfs", "/net", False),
    ],
)
def test_a_jail_has_cluster_files_only_where_home_has_them(monkeypatch, tmp_path, at_home, on_host, is_bound):
    monkeypatch.setattr(mount_point, "mounted_here", lambda _run_dir: on_host)
    assert mount_point.mounted_for(tmp_path, at_home) == (on_host if is_bound else None)
