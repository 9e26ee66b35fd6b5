"""The means by which the start-up modules change a library without its program noticing."""

from __future__ import annotations

import _imp
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import CodeType, ModuleType
    from typing import Any


def attempt(what: str, step: Callable[..., None], *arguments: Any) -> None:
    """The failure of a step is not the program's, so only `python -v` shows it."""
    try:
        step(*arguments)
    except Exception as error:
        if sys.flags.verbose:
            print(f"# mosrun --wide: {what} failed: {error!r}", file=sys.stderr)


def without_file(code: CodeType, module: str) -> CodeType:
    """Rename the code and its functions in place.  Tracers skip code whose file name is in angle brackets."""
    _imp._fix_co_filename(code, f"<frozen {module}>")  # type: ignore[attr-defined]
    return code


def _like_builtin(function: Callable[..., Any]) -> Any:
    """A callable that does not become a method when a class stores it."""

    class Builtin:
        __call__ = staticmethod(function)

        def __reduce__(self) -> str:
            return function.__name__

    builtin = Builtin()
    for name in "__module__", "__name__", "__qualname__", "__doc__", "__wrapped__":
        setattr(builtin, name, getattr(function, name))
    return builtin


def wrap(owner: Any, name: str, around: Callable[..., Any]) -> None:
    """Have `around(original, ...)` called in place of a module's or class's function, if this release has it."""
    original = getattr(owner, name, None)
    if original is None:
        return

    def wrapper(*arguments: Any, **options: Any) -> Any:
        return around(original, *arguments, **options)

    # pickle finds a function by these names, and inspect finds its signature by __wrapped__.
    wrapper.__module__, wrapper.__name__, wrapper.__qualname__ = owner.__name__, name, name
    wrapper.__doc__, wrapper.__dict__["__wrapped__"] = original.__doc__, original
    setattr(owner, name, wrapper if hasattr(original, "__get__") else _like_builtin(wrapper))


def has_known_internals() -> bool:
    """Some adapters rely on private names of multiprocessing, so they are used only with releases that have them."""
    return sys.implementation.name == "cpython" and (3, 8) <= sys.version_info < (3, 16)


def load(name: str) -> ModuleType:
    """Import a module of this directory, which is no longer in `sys.path`."""
    if name in sys.modules:
        return sys.modules[name]
    from importlib.util import module_from_spec, spec_from_file_location

    spec: Any = spec_from_file_location(name, f"{os.path.dirname(__file__)}/{name}.py")
    adapter = module_from_spec(spec)
    exec(without_file(spec.loader.get_code(name), name), vars(adapter))
    return sys.modules.setdefault(name, adapter)


without_file(sys._getframe().f_code, __name__)
