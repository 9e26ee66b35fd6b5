"""What the interface of the resource kinds promises to the moves."""

import contextlib
import inspect
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, get_type_hints

import pytest

from migrated.home.kind_contexts import KindContexts
from migrated.mfs.server.server import serve
from migrated.relay.home_table import HomeRelays
from migrated.resources.interface.errors import CannotMove, Pinned
from migrated.resources.interface.file_server import FileServerArguments
from migrated.resources.locks.home_side import HoldsLock
from migrated.resources.unix.home_side import HomeUnix


def test_a_pinned_process_must_say_when_it_is_released() -> None:
    assert inspect.isabstract(Pinned)
    assert not inspect.isabstract(HoldsLock)


def test_the_file_server_takes_every_argument_that_a_kind_may_give() -> None:
    assert get_type_hints(FileServerArguments).keys() <= inspect.signature(serve).parameters.keys()


def test_the_unix_sockets_of_a_tree_are_one_object() -> None:
    home: Any = SimpleNamespace(pid=7, user=SimpleNamespace(uid=1000, gid=100), relays=HomeRelays())
    kind = HomeUnix(home)
    with kind.holding():
        first = kind._sockets
        assert kind._sockets is first


def test_the_contexts_of_the_kinds_are_left_in_order_and_see_a_refusal() -> None:
    left = []

    @contextlib.contextmanager
    def kind(name: str) -> Iterator[None]:
        try:
            yield
        except CannotMove:
            left.append(f"{name} after the refusal")
            raise
        left.append(name)
        if name == "second":
            raise CannotMove(7, [])

    with pytest.raises(CannotMove), KindContexts() as contexts:
        contexts.enter(map(kind, ("first", "second", "third")))
    contexts.close()
    assert left == ["first", "second", "third after the refusal"]
