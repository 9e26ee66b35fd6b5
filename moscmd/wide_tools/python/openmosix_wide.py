"""Makes the process pools of a Python below `mosrun --wide` count the cluster.  Runs in Python 3.7 and later.

`os.cpu_count` sizes pools of processes and of threads alike.  So it gives the cluster's count only to the standard
library's process pools and to the user's own code.  Installed libraries, which mostly size threads by it, get the
node's.  This module imports nothing that Python has not loaded anyway, because every start pays for it.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec
    from types import FrameType, ModuleType
    from typing import Any

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep


def install(counts: str) -> None:
    """`counts`: the value of `moscmd.wide.WIDE_VARIABLE`.  A count that the user has given Python wins."""
    _, cpus, home_cpus = map(int, counts.split(","))
    if os.environ.get("PYTHON_CPU_COUNT") or "cpu_count" in sys._xoptions or len(os.sched_getaffinity(0)) < home_cpus:
        return
    for name in ("cpu_count", "process_cpu_count"):
        if hasattr(os, name):
            setattr(os, name, _by_caller(name, cpus))
    sys.meta_path.insert(0, _PoolLibraries(cpus))


def _by_caller(name: str, cpus: int) -> Callable[[], int | None]:
    of_node: Callable[[], int | None] = getattr(os, name)

    def count() -> int | None:
        return cpus if _may_start_processes(sys._getframe().f_back) else of_node()

    count.__module__, count.__name__, count.__qualname__, count.__doc__ = "os", name, name, of_node.__doc__
    return count


def _may_start_processes(caller: FrameType | None) -> bool:
    if caller is None:
        return False
    module, file = caller.f_globals.get("__name__"), caller.f_code.co_filename
    if module == "multiprocessing.context":  # multiprocessing.cpu_count
        return _may_start_processes(caller.f_back)
    if module == "multiprocessing.pool":
        return not isinstance(caller.f_locals["self"], caller.f_globals["ThreadPool"])
    is_library = "-packages/" in file or file.startswith((_STANDARD_LIBRARY, "<frozen ")) or file == __file__
    return module == "concurrent.futures.process" or not is_library


class _PoolLibraries:
    """An import hook for the libraries that have process pools of their own."""

    def __init__(self, cpus: int) -> None:
        self._cpus = cpus

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name == "_pytest":
            os.environ.setdefault("PYTEST_XDIST_AUTO_NUM_WORKERS", str(self._cpus))
        if name != "joblib._parallel_backends":
            return None
        from importlib.machinery import PathFinder, SourceFileLoader

        spec, cpus = PathFinder.find_spec(name, path, target), self._cpus
        if spec is None or not isinstance(spec.loader, SourceFileLoader):
            return None

        class Loader(SourceFileLoader):
            def exec_module(self, module: ModuleType) -> None:
                super().exec_module(module)
                for backend in ("LokyBackend", "MultiprocessingBackend"):
                    if hasattr(module, backend):
                        _widen_backend(getattr(module, backend), cpus)

        spec.loader = Loader(name, spec.loader.path)
        return spec


def _widen_backend(backend: Any, cpus: int) -> None:
    """joblib's own count must stay the node's: it divides that among the BLAS threads of its workers."""
    of_node = backend.effective_n_jobs

    def effective_n_jobs(self: object, n_jobs: int | None) -> Any:
        if n_jobs is not None and n_jobs < 0:
            n_jobs = max(1, min(cpus, int(os.environ.get("LOKY_MAX_CPU_COUNT", cpus))) + 1 + n_jobs)
        return of_node(self, n_jobs)

    backend.effective_n_jobs = effective_n_jobs
