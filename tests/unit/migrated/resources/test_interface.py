"""What the interface of the resource kinds promises to the moves."""

import inspect
from types import SimpleNamespace
from typing import Any, get_type_hints

from migrated.mfs.server.server import serve
from migrated.relay.home_table import HomeRelays
from migrated.resources.interface.errors import Pinned
from migrated.resources.interface.home_side import FileServerArguments
from migrated.resources.locks.home_side import HoldsLock
from migrated.resources.unix.home_side import HomeUnix


def test_a_pinned_process_must_say_when_it_is_released() -> None:
    assert inspect.isabstract(Pinned)
    assert not inspect.isabstract(HoldsLock)


def test_the_file_server_takes_every_argument_that_a_kind_may_give() -> None:
    assert get_type_hints(FileServerArguments).keys() <= inspect.signature(serve).parameters.keys()


def test_the_unix_sockets_of_a_tree_are_one_object() -> None:
    unused: Any = None
    home: Any = SimpleNamespace(pid=7, user=SimpleNamespace(uid=1000, gid=100), relays=HomeRelays())
    kind = HomeUnix(home)
    kind.take(unused)
    first = kind._sockets
    assert kind._sockets is first
