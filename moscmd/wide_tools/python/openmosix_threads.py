"""Keeps threads within a node, if the user's code passes the cluster's count on as their number."""

from __future__ import annotations

import os
import sys

from openmosix_counts import ProcessorCounts
from openmosix_patching import without_file, wrap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

without_file(sys._getframe().f_code, __name__)

_THREAD_VARIABLES = (
    *(f"{library}_NUM_THREADS" for library in ("OMP", "OPENBLAS", "MKL", "NUMBA", "NUMEXPR", "RAYON")),
    "POLARS_MAX_THREADS",
)
_INHERITED = {name: os.environ.get(name) for name in _THREAD_VARIABLES}


def limit_variables() -> None:
    """Limit those that the program has set itself.  A library reads them when it is imported."""
    for name, inherited in _INHERITED.items():
        value = os.environ.get(name, "")
        if value != inherited and value.isdecimal():
            os.environ[name] = str(_within_node(int(value)))


def _within_node(threads: Any) -> Any:
    """Limit a number of threads that may stem from the cluster's count.  A worker gets that count from its parent."""
    if isinstance(threads, int) and (ProcessorCounts.was_asked or threads == ProcessorCounts.cluster):
        return min(threads, ProcessorCounts.home)
    return threads


def _set_threads(setter: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    return setter(*map(_within_node, arguments), **{name: _within_node(value) for name, value in options.items()})


def limiting(*setters: str) -> Callable[[ModuleType], None]:
    """An adapter for a module in which these functions set the number of threads."""

    def adapt(module: ModuleType) -> None:
        for name in setters:
            wrap(module, name, _set_threads)

    return adapt


def adapt_numba(numba: ModuleType) -> None:
    """numba raises an error for more threads than the node has processors."""
    if hasattr(numba, "set_num_threads"):
        original, home = numba.set_num_threads, numba.config.NUMBA_NUM_THREADS
        wrap(numba, "set_num_threads", _set_threads)
        # Compiled code may call the function too.
        numba.extending.overload(numba.set_num_threads)(lambda n: lambda n: original(min(n, home)))


def adapt_threadpoolctl(module: ModuleType) -> None:
    """It has a setter for each kind of BLAS and OpenMP."""
    for controller in getattr(module, "_ALL_CONTROLLERS", ()):
        wrap(controller, "set_num_threads", _set_threads)
