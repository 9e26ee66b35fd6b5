"""Makes and keeps local guests of jobs that could be restored in place."""

import contextlib
from collections.abc import Iterator

from omlab.node import Node
from tests.support.clusters import ask

_POINTS = "/run/openmosix/fault-points"


def hold_retries(home: Node, pid: int | str) -> None:
    """If the tree becomes a local guest, its shim does not restore it in place unasked."""
    home.path_of(_POINTS).mkdir(exist_ok=True)
    home.path_of(f"{_POINTS}/home-retrying-{pid}").touch()


@contextlib.contextmanager
def failing_in_place(home: Node, pid: int | str) -> Iterator[None]:
    """A tree that comes home within the block becomes a local guest.  Includes `hold_retries`."""
    hold_retries(home, pid)
    (failure := home.path_of(f"{_POINTS}/home-in-place-{pid}.fails")).touch()
    try:
        yield
    finally:
        failure.unlink()


def bring_home_as_local_guest(home: Node, pid: int | str) -> None:
    with failing_in_place(home, pid):
        assert not ask(home, "migrate", pid=int(pid), to="home")["in_place"]
