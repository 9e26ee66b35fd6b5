"""The import hook that keeps the public names of release 0.1.0 working, by the table in aliases.py.

A module that has moved is created empty on import.  It, and every module that has lost a name, gets a module
`__getattr__` (PEP 562) that warns and returns the object under its present name.
"""

from __future__ import annotations

import functools
import importlib
import sys
import warnings
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

from migrated.aliases import MEMBERS, MODULES, NAMES

_PREFIX = "migrated."


def install() -> None:
    """Put the hook before the standard finders."""
    sys.meta_path.insert(0, _Finder())


class _Finder:
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        name = fullname.removeprefix(_PREFIX)
        if name == fullname or not (name in MODULES or name in NAMES or name in MEMBERS):
            return None
        spec = PathFinder.find_spec(fullname, path)
        if spec is None or spec.origin is None:  # no origin: a stale directory that holds only __pycache__
            return ModuleSpec(fullname, _Empty(), is_package=any(old.startswith(f"{name}.") for old in MODULES))  # type: ignore[arg-type]
        if type(spec.loader) is SourceFileLoader:
            spec.loader = _Source(fullname, spec.origin)
        return spec


class _Empty:
    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        _add_aliases(module)


class _Source(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _add_aliases(module)


def _add_aliases(module: ModuleType) -> None:
    name = module.__name__.removeprefix(_PREFIX)
    if name in MODULES or name in NAMES:
        vars(module)["__getattr__"] = functools.partial(_resolve, name)
    for old, new in MEMBERS.get(name, {}).items():
        owner, member = old.split(".")
        setattr(getattr(module, owner), member, _Member(f"{module.__name__}.{old}", new))


def _resolve(old_module: str, old_name: str) -> object:
    """The object that an old name refers to now, with a warning.  Raises AttributeError if there is none."""
    place = NAMES.get(old_module, {}).get(old_name, old_name)
    module, _, name = place.rpartition(".")
    module = module or MODULES.get(old_module, old_module)
    found = {} if old_name.startswith("_") else vars(importlib.import_module(_PREFIX + module))
    if name not in found:
        raise AttributeError(f"module '{_PREFIX}{old_module}' has no attribute '{old_name}'")
    _warn(f"{_PREFIX}{old_module}.{old_name}", f"{_PREFIX}{module}.{name}")
    return found[name]


class _Member:
    """A method or attribute under its old name."""

    def __init__(self, old: str, new: str) -> None:
        self._old, self._new = old, new

    def __get__(self, instance: object, owner: type) -> object:
        _warn(self._old, self._new)
        return getattr(owner if instance is None else instance, self._new)

    def __set__(self, instance: object, value: object) -> None:
        _warn(self._old, self._new)
        setattr(instance, self._new, value)


def _warn(old: str, new: str) -> None:
    warnings.warn(f"{old} is now {new}", DeprecationWarning, stacklevel=3)
