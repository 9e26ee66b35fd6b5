"""Starts `mosrun --wide` in a Python of 3.7 or later, and runs the adapter of each library that it imports.

Nothing but numbers of workers and threads may change for the program.  So a step that does not fit this runtime or a
library is left out.

Every start pays for this module and for those that it imports, so they import nothing that Python has not loaded
anyway.  The other modules are loaded when they are needed, which can be after an upgrade of openMosix: they must keep
their names and `adapt`, and work with the modules that the previous release has loaded.
"""

from __future__ import annotations

import os
import sys

import openmosix_threads as threads
from openmosix_counts import ProcessorCounts, adapt_os, adapt_psutil, can_leave
from openmosix_patching import attempt, has_known_internals, load, without_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType

without_file(sys._getframe().f_code, __name__)

_WORKER_VARIABLES = {"_pytest": "PYTEST_XDIST_AUTO_NUM_WORKERS", "mesonbuild": "MESON_TESTTHREADS"}
"""By package: the variable that gives the number of its worker processes."""


def install(counts: str) -> None:
    """`counts`: the value of `moscmd.wide.WIDE_VARIABLE`.  A count that the user has given Python wins."""
    attempt("hiding from coverage", _hide_from_coverage)
    attempt("counting the cluster", _count_cluster, counts)


def _hide_from_coverage() -> None:
    """A .pth file starts coverage.py in child processes so early that it has already seen the start-up files."""
    if "coverage.collector" in sys.modules:
        directory = os.path.realpath(os.path.dirname(__file__))
        for collector in sys.modules["coverage.collector"].Collector._collectors:
            for file in list(collector.data):
                if os.path.dirname(file) == directory:
                    del collector.data[file]


def _count_cluster(counts: str) -> None:
    _, ProcessorCounts.cluster, ProcessorCounts.home = map(int, counts.split(","))
    if os.environ.get("PYTHON_CPU_COUNT") or "cpu_count" in sys._xoptions or not can_leave():
        return
    adapt_os()
    sys.meta_path.insert(0, _ImportHook())


def _adapting_with(name: str, *, needs_internals: bool = True) -> Callable[[ModuleType], None]:
    def adapt(module: ModuleType) -> None:
        if not needs_internals or has_known_internals():
            load(name).adapt(module)

    return adapt


_queues, _values = _adapting_with("openmosix_queues"), _adapting_with("openmosix_values")
_pool_starts = _adapting_with("openmosix_pool_starts")
_libraries = _adapting_with("openmosix_libraries", needs_internals=False)
_ADAPTERS: dict[str, Callable[[ModuleType], None]] = {
    "psutil": adapt_psutil,
    "numba": threads.adapt_numba,
    "numexpr": threads.limiting("set_num_threads"),
    "pyarrow": threads.limiting("set_cpu_count"),
    "threadpoolctl": threads.adapt_threadpoolctl,
    "torch": threads.limiting("set_num_threads", "set_num_interop_threads"),
    "multiprocessing.queues": _queues,
    "multiprocess.queues": _queues,
    "loky.backend.queues": _queues,
    "joblib.externals.loky.backend.queues": _queues,
    "multiprocessing.sharedctypes": _values,
    "multiprocess.sharedctypes": _values,
    "multiprocessing.pool": _pool_starts,
    "concurrent.futures.process": _pool_starts,
    "loky.process_executor": _pool_starts,
    "joblib.externals.loky.process_executor": _pool_starts,
    "execnet.multi": _pool_starts,
    "dask.multiprocessing": _libraries,
    "distributed.deploy.local": _libraries,
    "django.test.runner": _libraries,
    "joblib._parallel_backends": _libraries,
    "mypy.main": _libraries,
    "pylint.lint.run": _libraries,
    "tox.util.cpu": _libraries,
}
"""By module: the function that changes it once it has been imported."""


class _ImportHook:
    """Sets the variables that a library reads when it is imported, and runs the library's adapter afterwards."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        attempt("setting variables", self._set_variables, fullname)
        if fullname not in _ADAPTERS:
            return None
        from importlib.machinery import ExtensionFileLoader, PathFinder, SourceFileLoader

        spec = PathFinder.find_spec(fullname, path, target)
        if spec is None or not isinstance(spec.loader, (SourceFileLoader, ExtensionFileLoader)):
            return None
        loader = spec.loader

        def exec_module(module: ModuleType) -> None:
            vars(loader).pop("exec_module", None)
            loader.exec_module(module)
            attempt(f"adapting {fullname}", _ADAPTERS[fullname], module)

        vars(loader)["exec_module"] = exec_module
        return spec

    def _set_variables(self, module: str) -> None:
        if module in _WORKER_VARIABLES:
            os.environ.setdefault(_WORKER_VARIABLES[module], str(ProcessorCounts.cluster))
        if "." not in module and ProcessorCounts.was_asked:
            threads.limit_variables()
