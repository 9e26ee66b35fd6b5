"""Keeps a process that has a multiprocessing.Value or Array at home.

A process may leave with shared memory that it has never touched, and is recalled when it does.  It would hold the
value's lock during that recall, and a signal in that time would leave the lock taken.  So it touches the memory first.
"""

from __future__ import annotations

import ctypes
import functools
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import ModuleType
    from typing import Any


def adapt(module: ModuleType) -> None:
    """Change the module `sharedctypes` of multiprocessing or multiprocess."""
    original = module.SynchronizedBase.__init__

    @functools.wraps(original)
    def initialize(self: Any, *arguments: Any, **options: Any) -> None:
        original(self, *arguments, **options)
        _touch(self)  # a spawned worker comes here when it unpickles the value
        sys.modules[f"{module.__package__}.util"].register_after_fork(self, _touch)

    module.SynchronizedBase.__init__ = initialize


def _touch(value: Any) -> None:
    shared = value.get_obj()
    ctypes.string_at(ctypes.addressof(shared), min(1, ctypes.sizeof(shared)))
