"""The import hook that keeps the released names of a package working, by its tables in `omcompat`.

A module that has moved is created empty on import.  It, and every module that has lost a name, gets a module
`__getattr__` (PEP 562) that warns and returns the object under its present name.
"""

from __future__ import annotations

import functools
import importlib
import sys
import warnings
from collections.abc import Callable, Mapping, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any

_Renames = Mapping[str, str]
_COMPAT = "omcompat."


class AliasFinder:
    """Serves the old names of `package`.  The module `omcompat.PACKAGE_names` has any of these tables:

    * `MODULES`: old module -> present module.
    * `NAMES`: old module -> old name -> present name, with its module if that is not the old one's successor.
    * `MEMBERS`: present module -> `Class.old_member` -> present member.
    * `ARGUMENTS`: present module -> `function` or `Class.method` -> old keyword -> present keyword.

    Module paths are below `package`, unless they begin with `omcompat` or `omprotocol`.
    """

    def __init__(self, package: str) -> None:
        tables = importlib.import_module(f"{_COMPAT}{package}_names")
        self._prefix = f"{package}."
        self._modules: _Renames = getattr(tables, "MODULES", {})
        self._names: Mapping[str, _Renames] = getattr(tables, "NAMES", {})
        self._members: Mapping[str, _Renames] = getattr(tables, "MEMBERS", {})
        self._arguments: Mapping[str, Mapping[str, _Renames]] = getattr(tables, "ARGUMENTS", {})

    def install(self) -> None:
        """Put the hook before the standard finders."""
        sys.meta_path.insert(0, self)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        name = fullname.removeprefix(self._prefix)
        tables = self._modules, self._names, self._members, self._arguments
        if name == fullname or not any(name in table for table in tables):
            return None
        spec = PathFinder.find_spec(fullname, path)
        if spec is None or spec.origin is None:  # no origin: a stale directory that holds only __pycache__
            is_package = any(old.startswith(f"{name}.") for old in self._modules)
            return ModuleSpec(fullname, _Empty(self._add_aliases), is_package=is_package)  # type: ignore[arg-type]
        if type(spec.loader) is SourceFileLoader:
            spec.loader = _Source(fullname, spec.origin, self._add_aliases)
        return spec

    def _add_aliases(self, module: ModuleType) -> None:
        name = module.__name__.removeprefix(self._prefix)
        if name in self._modules or name in self._names:
            vars(module)["__getattr__"] = functools.partial(self._resolve, name)
        for old, new in self._members.get(name, {}).items():
            owner, member = old.split(".")
            setattr(getattr(module, owner), member, _Member(f"{module.__name__}.{old}", new))
        for path, keywords in self._arguments.get(name, {}).items():
            owner, _, function = path.rpartition(".")
            holder = getattr(module, owner) if owner else module
            setattr(holder, function, _with_old_keywords(vars(holder)[function], keywords))

    def _resolve(self, old_module: str, old_name: str) -> object:
        """The object that an old name refers to now, with a warning.  Raises AttributeError if there is none."""
        module, name = old_module, old_name
        tried = set()
        while not old_name.startswith("_") and (module, name) not in tried:  # it may have been renamed more than once
            tried.add((module, name))
            place, _, name = self._names.get(module, {}).get(name, name).rpartition(".")
            module = place or self._modules.get(module, module)
            path = module if module.startswith((_COMPAT, "omprotocol.")) else self._prefix + module
            if name in (found := vars(importlib.import_module(path))):
                _warn(f"{self._prefix}{old_module}.{old_name}", f"{path}.{name}")
                return found[name]
        raise AttributeError(f"module '{self._prefix}{old_module}' has no attribute '{old_name}'")


class _Empty:
    def __init__(self, finish: Callable[[ModuleType], None]) -> None:
        self.exec_module = finish

    def create_module(self, spec: ModuleSpec) -> None:
        return None


class _Source(SourceFileLoader):
    def __init__(self, fullname: str, path: str, finish: Callable[[ModuleType], None]) -> None:
        super().__init__(fullname, path)
        self._finish = finish

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        self._finish(module)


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


def _with_old_keywords(function: Any, keywords: _Renames) -> Any:
    """`function`, which is not a coroutine function, made to accept its old keywords too."""
    if isinstance(function, classmethod | staticmethod):
        return type(function)(_with_old_keywords(function.__func__, keywords))

    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        for old in kwargs.keys() & keywords.keys():
            _warn(f"the argument {old} of {function.__qualname__}", keywords[old])
            kwargs[keywords[old]] = kwargs.pop(old)
        return function(*args, **kwargs)

    vars(call)["old_keywords"] = keywords
    return call


def _warn(old: str, new: str) -> None:
    warnings.warn(f"{old} is now {new}", DeprecationWarning, stacklevel=3)
