"""A directory has a fingerprint only while it is unchanged and the helper process is running."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from migrated.mfs.dfsa.identical import IdenticalSpec, fingerprints
from migrated.mfs.dfsa.tree_changes import TreeChanges
from tests.support.mfs_lab import eventually

CODE = "from migrated.mfs.dfsa.identical import main; main()"


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    top = tmp_path / "same"
    for name in ("a/b", "a/__pycache__"):
        (top / name).mkdir(parents=True)
    for name in ("a/b/file", "a/b/other"):
        (top / name).write_text("text")
    return top


@pytest.fixture
def keeper(tmp_path: Path, tree: Path) -> Iterator[subprocess.Popen[bytes]]:
    (tmp_path / "mfs").mkdir()
    with subprocess.Popen([sys.executable, "-c", CODE], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        process.stdin.write(msgspec.json.encode(IdenticalSpec((str(tree),), str(tmp_path))))
        process.stdin.close()
        eventually(lambda: str(tree) in fingerprints(tmp_path), "the fingerprint")
        yield process
        process.kill()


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
