"""Has home read and write a multiprocessing.Value or Array, for a process that runs on another node.

There the shared memory is only a placeholder, and a direct access brings the process home.  So the direct access of the
library is always right, and the methods here fall back on it for anything unusual, and for the errors that it raises.

The other half is migrated/resources/dormant_memory/shared_values.py; see also docs/dev/resources.md.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import functools
import os
import stat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

_GETSID, _SEMAPHORE_PID, _READ, _WRITE = 124, 0x7F4D4F54, 32, 33
_BYTES_MAX = 256 << 10
_SUBSTITUTE_OFFSET = 32
"""The word after a semaphore: zero at home, and never zero in the page that replaces the semaphore on a host."""
_POINTER_CODES = "zZO"
_UNUSUAL = (TypeError, ValueError, IndexError, OverflowError)
_PROPERTY = """
def get(self):
    self.acquire()
    try:
        return read(self._obj, {name!r}) if self._is_away else self._obj.{name}
    finally:
        self.release()
def set(self, value):
    self.acquire()
    try:
        if not (self._is_away and write(self._obj, {name!r}, value)):
            self._obj.{name} = value
    finally:
        self.release()
"""
"""Compiled for each name, as in the library: getattr would slow every access at home."""

_libc = ctypes.CDLL(None, use_errno=True)


def adapt(module: ModuleType) -> None:
    """Change the module `sharedctypes` of multiprocessing or multiprocess."""
    module.SynchronizedBase._is_away = False
    module.SynchronizedBase.__init__ = _declaring(module.SynchronizedBase.__init__)
    module.Synchronized.value = module.SynchronizedString.value = _make_property("value")
    module.SynchronizedString.raw = _make_property("raw")
    module.SynchronizedArray.__getitem__, module.SynchronizedArray.__setitem__ = _get_item, _set_item
    vars(module)["make_property"] = _make_property


def _declaring(original: Callable[..., None]) -> Callable[..., None]:
    """The sticky bit of the heap's deleted file tells openMosix that a process may leave although it has used it."""

    @functools.wraps(original)
    def initialize(self: Any, *arguments: Any, **options: Any) -> None:
        original(self, *arguments, **options)
        with contextlib.suppress(AttributeError, OSError):  # another kind of lock or memory: the process stays at home
            self._is_away = ctypes.c_uint32.from_address(self._lock._semlock.handle + _SUBSTITUTE_OFFSET)
            (arena, _, _), _ = self._obj._wrapper._state
            os.fchmod(arena.fd, stat.S_IRUSR | stat.S_IWUSR | stat.S_ISVTX)

    return initialize


@functools.lru_cache(maxsize=None)  # noqa: UP033 - Python 3.8
def _make_property(name: str) -> property:
    names: dict[str, Any] = {"read": _read_attribute, "write": _write_attribute}
    exec(_PROPERTY.format(name=name), names)
    return property(names["get"], names["set"])


def _read_attribute(shared: Any, name: str) -> Any:
    part, its_name = _field(shared, name)
    copy = _fetched(part)
    return getattr(shared, name) if copy is None else getattr(copy, its_name)


def _write_attribute(shared: Any, name: str, value: Any) -> bool:
    part, name = _field(shared, name)
    if isinstance(part, ctypes.Array):  # a string, of which only the beginning is written
        if not isinstance(value, bytes) or len(value) > len(part):
            return False
        value = (value + b"\0" * (name == "value"))[: len(part)]
        return _store_items(part, slice(len(value)), value)
    return _store(part, lambda copy: setattr(copy, name, value))


def _get_item(self: Any, index: Any) -> Any:
    with self:
        if self._is_away:
            part, its_index = _items(self._obj, index)
            copy = _fetched(part)
            if copy is not None:
                return copy[its_index]
        return self._obj[index]


def _set_item(self: Any, index: Any, value: Any) -> None:
    with self:
        if not (self._is_away and _store_items(self._obj, index, value)):
            self._obj[index] = value


def _store_items(array: Any, index: Any, value: Any) -> bool:
    part, its_index = _items(array, index)
    return _store(part, lambda copy: copy.__setitem__(its_index, value))


def _field(shared: Any, name: str) -> tuple[Any, str]:
    """The part of an object that holds an attribute, or None, and the attribute's name in that part."""
    if not isinstance(shared, (ctypes.Structure, ctypes.Union)):
        return (shared if isinstance(shared, ctypes.Array) or _is_number(type(shared)) else None), name
    kind, *bits = next(field[1:] for field in shared._fields_ if field[0] == name)
    if bits or not _is_number(kind):
        return None, name
    return kind.from_address(ctypes.addressof(shared) + getattr(type(shared), name).offset), "value"


def _items(array: Any, index: Any) -> tuple[Any, Any]:
    """The part of an array that an index selects, or None, and the index in that part."""
    try:
        chosen = range(len(array))[index]
    except _UNUSUAL:
        return None, index
    chosen, index = (chosen, slice(None)) if isinstance(chosen, range) else (range(chosen, chosen + 1), 0)
    if chosen.step != 1 or not _is_number(array._type_):
        return None, index
    address = ctypes.addressof(array) + chosen.start * ctypes.sizeof(array._type_)
    return (array._type_ * len(chosen)).from_address(address), index


def _is_number(kind: Any) -> bool:
    """Or a character.  Other types give views of the memory, or point elsewhere."""
    return kind.__base__ is ctypes._SimpleCData and kind._type_ not in _POINTER_CODES


def _blank(part: Any) -> Any:
    is_served = part is not None and ctypes.sizeof(part) <= _BYTES_MAX
    return type(part).from_buffer(bytearray(ctypes.sizeof(part))) if is_served else None


def _fetched(part: Any) -> Any:
    """A private copy, or None."""
    copy = _blank(part)
    return copy if copy is not None and _ask(_READ, part, copy) else None


def _store(part: Any, fill: Callable[[Any], None]) -> bool:
    """Overwrite the whole part with what `fill` writes to a private object of its type."""
    copy = _blank(part)
    if copy is None:
        return False
    try:
        fill(copy)
    except _UNUSUAL:
        return False
    return _ask(_WRITE, part, copy)


def _ask(operation: int, part: Any, copy: Any) -> bool:
    """At home the call fails.  A signal can only interrupt it before it has begun."""
    words = _GETSID, _SEMAPHORE_PID, operation, ctypes.addressof(part), ctypes.addressof(copy), ctypes.sizeof(part)
    programs_errno = ctypes.get_errno()
    while _libc.syscall(*map(ctypes.c_long, words)):
        if ctypes.set_errno(programs_errno) != errno.EINTR:
            return False
    return True
