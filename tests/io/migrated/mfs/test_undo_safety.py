"""No rollback destroys data, whatever the job and other processes have done, and whatever fails meanwhile.

Each operation is also made in a mirror that is never rolled back, and each write stores a word of its own.
OPENMOSIX_UNDO_SEEDS=N tries more seeds.
"""

import contextlib
import errno
import itertools
import os
import random
import re
import shutil
import signal
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from migrated.linux import fs_syscalls
from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.mount import detach
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.undo import control
from migrated.mfs.server.undo.control import UndoControl, UndoFailed
from tests.support.mfs_lab import AWAY, HOME, NATIVE, USER, Lab, in_lab, wait_for
from tests.support.tiers import slow
from tests.support.undo_lab import SET_ASIDE, STATE, contents, mapper, roll_back, sh

pytestmark = [pytest.mark.root, pytest.mark.fuse]
SEEDS = range(int(os.environ.get("OPENMOSIX_UNDO_SEEDS", "120")))
UNCACHED = ServerConfig(cache_s=0)
STEPS = "fsync", "ftruncate", "link", "rename", "rmdir", "sendfile", "symlink", "truncate", "unlink"
"""The calls of a rollback at which a fault can strike."""
DIRECTORIES = "in", "out", "new"
FILES = "a", "b", "log", "in/a", "in/b", "out/a", "out/b", "new/a"
OLD_FILES = "a", "log", "in/a", "in/b", "table"
WORD = re.compile(rb"<[a-z]+\d{4}>")
TEMPORARY = ".openmosix-old-"


class Fault:
    """Strikes a file server at a given step of its orders: it dies, gets an error, or stands still for too long."""

    def __init__(self, kind: str, step: int) -> None:
        self._kind, self._left = kind, step

    @contextlib.contextmanager
    def armed(self) -> Iterator[None]:
        """Fork the server in this context."""
        with pytest.MonkeyPatch.context() as patch:
            for name in STEPS:
                patch.setattr(os, name, self._before(getattr(os, name)))
            yield

    def _before(self, call: Callable) -> Callable:
        def struck(*arguments, **keywords):
            if threading.current_thread().name == "undo orders":
                self._left -= 1
                if self._left == -1 and self._kind == "full":
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
                if self._left == -1:  # after kill(2), this thread would run on until another has taken the signal
                    signal.raise_signal(signal.SIGKILL if self._kind == "dies" else signal.SIGSTOP)
            return call(*arguments, **keywords)

        return struck


@contextlib.contextmanager
def served(fault: Fault) -> Iterator[UndoControl]:
    with contextlib.closing(UndoControl(STATE, None)) as undo:
        undo.begin()
        with fault.armed():
            lab = Lab(undo=undo, user=USER, locks=Locks(), options=UNCACHED)
        undo.forked()
        try:
            yield undo
        finally:
            os.kill(lab.server_pid, signal.SIGKILL)
            wait_for(lab.server_pid)
            detach(AWAY)
            wait_for(lab.pump_pid)


def outcome_of(undo: UndoControl) -> str:
    try:
        return "refused" if roll_back(undo, may_be_inexact=True) else "undone"
    except UndoFailed:
        return "stopped"


def begin_anew() -> None:
    for root in (HOME, NATIVE, SET_ASIDE):
        for path in root.glob("*"):
            shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()


def named(root: Path) -> dict[str, bytes]:
    return {path: data for path, data in contents(root).items() if TEMPORARY not in path}


def words(*trees: dict[str, bytes]) -> set[bytes]:
    return {word for tree in trees for data in tree.values() for word in WORD.findall(data)}


class Story:
    """Random operations of a job, through the mount, and of other processes at home."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self._numbers = itertools.count()
        self.versions: defaultdict[str, set[bytes]] = defaultdict(set)
        for root in (HOME, NATIVE):
            sh(
                "mkdir in out; " + "; ".join(f"printf '<old%04d>' {n} > {name}" for n, name in enumerate(OLD_FILES)),
                root,
            )
            os.truncate(root / "table", 90)
        self._note_versions()

    def step(self, store: Callable[[int, bytes], None]) -> None:
        rng = self.rng
        who, root = ("job", AWAY) if rng.random() < 0.75 else ("home", HOME)
        word = b"<%b%04d>" % (who.encode(), next(self._numbers))
        if rng.random() < 0.12:
            offset = rng.randrange(1, 8) * 10
            store(offset, word) if who == "home" else _write(root / "table", word, "r+b", offset)
            _write(NATIVE / "table", word, "r+b", offset)
        else:
            operation = self._choose(word)
            assert _attempt(operation, root) == _attempt(operation, NATIVE)
        self._note_versions()

    def _choose(self, word: bytes) -> Callable[[Path], object]:
        rng = self.rng
        (one, other), (here, there) = rng.sample(FILES, 2), rng.sample(DIRECTORIES, 2)
        operations = {
            lambda root: _write(root / one, word, "wb"): 4,
            lambda root: _write(root / one, word, "ab"): 3,
            lambda root: _write(root / "log", word, "ab"): 3,
            lambda root: _write(root / one, word, "r+b"): 1,
            lambda root: _write(root / other, (root / one).read_bytes() + word, "wb"): 3,
            lambda root: (_write(root / other, (root / one).read_bytes() + word, "wb"), (root / one).unlink()): 3,
            lambda root: (root / one).unlink(): 2,
            lambda root: (root / one).rename(root / other): 2,
            lambda root: (root / other).hardlink_to(root / one): 0.5,
            lambda root: (root / "new").mkdir(): 1,
            lambda root: (root / here).rmdir(): 0.5,
            lambda root: (root / here).rename(root / there): 0.5,
        }
        return rng.choices(list(operations), list(operations.values()))[0]

    def _note_versions(self) -> None:
        for path, data in contents(NATIVE).items():
            self.versions[path].add(data)


def _write(path: Path, data: bytes, mode: str, offset: int = 0) -> None:
    with path.open(mode) as file:
        if offset:
            file.seek(offset)
        file.write(data)


def _attempt(operation: Callable[[Path], object], root: Path) -> int:
    os.setegid(USER)
    os.seteuid(USER)
    try:
        operation(root)
    except OSError as error:
        return error.errno
    finally:
        os.seteuid(0)
        os.setegid(0)
    return 0


@pytest.mark.parametrize("first", [SEEDS[0], *map(slow, SEEDS[60::60])])
def test_every_byte_that_nobody_deleted_can_be_found(tmp_path: Path, first: int) -> None:
    def work() -> None:
        outcomes: Counter[str] = Counter()
        for seed in SEEDS[first : first + 60]:
            begin_anew()
            story = Story(seed)
            fault = Fault(story.rng.choice(["dies", "full"]), story.rng.randrange(40))
            with mapper(HOME / "table") as store, served(fault) as undo:
                for _ in range(story.rng.randrange(1, 9)):
                    story.step(store)
                outcomes[outcome := outcome_of(undo)] += 1
            stored, found = contents(NATIVE), named(HOME)
            assert words(stored) <= words(found, contents(SET_ASIDE)), seed
            assert {word for word in words(stored) if b"job" not in word} <= words(found), seed
            assert all(data in story.versions[path] for path, data in found.items()), seed
            assert outcome != "refused" or found == stored, seed
        assert min(outcomes["undone"], outcomes["refused"]) >= 10, outcomes

    in_lab(tmp_path, work)


BEFORE = "mkdir in; for n in a b c d e in/f; do echo $n > $n; done; ln -s a link"
BY_JOB = "echo 1 >> a; echo 2 > b; mv c t; mv d c; mv t d; cp e in/f; gzip e; rm link; mkdir -p x/y; echo 3 > x/y/z"


def survives(fault: Fault) -> str:
    """Roll one job back under this fault.  Asserts that each name has its old or its new contents."""
    begin_anew()
    for root in (HOME, NATIVE):
        sh(BEFORE, root)
    old = contents(NATIVE)
    with served(fault) as undo:
        for root in (AWAY, NATIVE):
            sh(BY_JOB.replace("gzip", "gzip -n"), root)
        outcome = outcome_of(undo)
    new, found = contents(NATIVE), named(HOME)
    assert all(found.get(path) in (old.get(path), new.get(path)) for path in {*old, *new, *found})
    assert outcome == "stopped" or found == (new if outcome == "refused" else old)
    assert outcome == "refused" or {b"1\n", b"2\n", b"3\n", new["e.gz"]} <= set(contents(SET_ASIDE).values())
    return outcome


@pytest.mark.parametrize("kind", ["dies", slow("full")])
def test_each_name_has_its_old_or_its_new_contents_at_every_step(tmp_path: Path, kind: str) -> None:
    def work() -> None:
        fs_syscalls.mount("none", str(HOME), "tmpfs", 0, "mode=777")  # syncing a disk would take most of the time
        outcomes = [survives(Fault(kind, 0))]
        while outcomes[-1] != "undone":
            outcomes.append(survives(Fault(kind, len(outcomes))))
        assert outcomes[0] == "refused"
        assert "stopped" in outcomes

    in_lab(tmp_path, work)


def test_a_server_that_takes_too_long_to_prepare_changes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work() -> None:
        monkeypatch.setattr(control, "_PREPARE_TIMEOUT_S", 0.2)
        assert survives(Fault("stands still", 3)) == "refused"

    in_lab(tmp_path, work)
