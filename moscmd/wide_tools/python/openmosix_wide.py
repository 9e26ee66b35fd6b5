"""Makes the process pools of a Python below `mosrun --wide` count the cluster.  Runs in Python 3.7 and later.

`os.cpu_count` sizes pools of processes and of threads alike.  So it gives the cluster's count only to the standard
library's process pools and to the user's own code.  Installed libraries, which mostly size threads by it, get the
node's.  The user's code may pass the count on as a number of threads; the common libraries then get the node's too.

This module imports nothing that Python has not loaded anyway, because every start pays for it.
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
_WORKER_VARIABLES = {"_pytest": "PYTEST_XDIST_AUTO_NUM_WORKERS", "mesonbuild": "MESON_TESTTHREADS"}
"""By package: the variable that gives the number of its worker processes."""
_SIZING_PROCESSES = (
    "concurrent.futures.process",
    "black.concurrency",
    "flake8.checker",
    "sphinx.cmd.build",
)
"""The modules of libraries that count processors only to size a pool of processes."""
_THREAD_VARIABLES = (
    *(f"{library}_NUM_THREADS" for library in ("OMP", "OPENBLAS", "MKL", "NUMBA", "NUMEXPR", "RAYON")),
    "POLARS_MAX_THREADS",
)


class _Counts:
    """The processors of the cluster and of home.  `was_asked`: the user's code has got the cluster's count."""

    cluster = home = 0
    was_asked = False


def install(counts: str) -> None:
    """`counts`: the value of `moscmd.wide.WIDE_VARIABLE`.  A count that the user has given Python wins."""
    _, _Counts.cluster, _Counts.home = map(int, counts.split(","))
    if os.environ.get("PYTHON_CPU_COUNT") or "cpu_count" in sys._xoptions or not _can_leave():
        return
    for name in ("cpu_count", "process_cpu_count"):
        _wrap(os, name, _count_by_caller)
    _wrap(os, "sched_setaffinity", _explain_missing_processor)
    sys.meta_path.insert(0, _ImportHook())


def _can_leave() -> bool:
    """The same test as om_is_wide in wrapper.bash."""
    try:
        with open("/proc/self/uid_map", "rb") as users:
            is_in_sandbox = users.readline().split()[2:] in ([], [b"1"])
    except OSError:  # a kernel without user namespaces, or a sandbox without /proc
        is_in_sandbox = not os.path.isdir("/proc/self")
    return not is_in_sandbox and len(os.sched_getaffinity(0)) >= _Counts.home


def _wrap(owner: Any, name: str, around: Callable[..., Any]) -> None:
    """Have `around(original, ...)` called in place of a module's or class's function, if this release has it."""
    original = getattr(owner, name, None)
    if original is None:
        return

    def wrapper(*arguments: Any, **options: Any) -> Any:
        return around(original, *arguments, **options)

    # pickle finds a function by these names, and inspect finds its signature by __wrapped__.
    wrapper.__module__, wrapper.__name__, wrapper.__qualname__ = owner.__name__, name, name
    wrapper.__doc__, wrapper.__dict__["__wrapped__"] = original.__doc__, original
    setattr(owner, name, wrapper)


def _count_by_caller(of_node: Callable[[], int | None]) -> int | None:
    return _Counts.cluster if _may_start_processes(sys._getframe(1).f_back) else of_node()


def _may_start_processes(caller: FrameType | None) -> bool:
    if caller is None:
        return False
    module, file = caller.f_globals.get("__name__"), caller.f_code.co_filename
    if module == "multiprocessing.context":  # multiprocessing.cpu_count
        return _may_start_processes(caller.f_back)
    if module == "multiprocessing.pool":
        return not isinstance(caller.f_locals["self"], caller.f_globals["ThreadPool"])
    is_library = "-packages/" in file or file.startswith((_STANDARD_LIBRARY, "<frozen ")) or file == __file__
    _Counts.was_asked |= not is_library
    return module in _SIZING_PROCESSES or not is_library


def _explain_missing_processor(set_affinity: Callable[..., None], *arguments: Any) -> None:
    from errno import EINVAL

    try:
        set_affinity(*arguments)
    except OSError as error:
        if error.errno == EINVAL and _Counts.was_asked:
            hint = "under mosrun --wide, os.cpu_count() counts the cluster; os.sched_getaffinity(0) lists this node"
            error.strerror = f"{error.strerror} ({hint})"
        raise


def _within_node(threads: Any) -> Any:
    """Limit a number of threads that may stem from the cluster's count.  A worker gets that count from its parent."""
    if isinstance(threads, int) and (_Counts.was_asked or threads == _Counts.cluster):
        return min(threads, _Counts.home)
    return threads


def _set_threads(setter: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    return setter(*map(_within_node, arguments), **{name: _within_node(value) for name, value in options.items()})


def _limiting(*setters: str) -> Callable[[ModuleType], None]:
    def adapt(module: ModuleType) -> None:
        for name in setters:
            _wrap(module, name, _set_threads)

    return adapt


def _adapt_numba(numba: ModuleType) -> None:
    if hasattr(numba, "set_num_threads"):
        original, home = numba.set_num_threads, numba.config.NUMBA_NUM_THREADS
        _wrap(numba, "set_num_threads", _set_threads)
        # Compiled code may call the function too.
        numba.extending.overload(numba.set_num_threads)(lambda n: lambda n: original(min(n, home)))


def _adapt_threadpoolctl(module: ModuleType) -> None:
    for controller in getattr(module, "_ALL_CONTROLLERS", ()):
        _wrap(controller, "set_num_threads", _set_threads)


def _adapt_joblib(module: ModuleType) -> None:
    """joblib's own count must stay the node's: it divides that among the BLAS threads of its workers."""

    def effective_n_jobs(of_node: Callable[..., int], backend: object, n_jobs: int | None) -> int:
        if n_jobs is not None and n_jobs < 0:
            cpus = min(_Counts.cluster, int(os.environ.get("LOKY_MAX_CPU_COUNT", _Counts.cluster)))
            n_jobs = max(1, cpus + 1 + n_jobs)
        return of_node(backend, n_jobs)

    for name in ("LokyBackend", "MultiprocessingBackend"):
        _wrap(getattr(module, name, None), "effective_n_jobs", effective_n_jobs)


def _adapt_local_cluster(module: ModuleType) -> None:
    """dask gets more workers.  Each keeps the threads and the memory limit that it would have without --wide."""

    def start(original: Callable[..., None], cluster: object, *arguments: Any, **options: Any) -> None:
        is_default = len(arguments) <= 1 and all(options.get(name) is None for name in ("n_workers", "worker_class"))
        if is_default and options.get("processes") in (None, True):
            threads = options.get("threads_per_worker") or module.nprocesses_nthreads()[1]
            options.setdefault("memory_limit", 1 / max(1, module.CPU_COUNT // threads))  # a part of home's memory
            options.update(n_workers=max(1, _Counts.cluster // threads), threads_per_worker=threads)
        original(cluster, *arguments, **options)

    if hasattr(module, "nprocesses_nthreads") and hasattr(module, "CPU_COUNT"):
        _wrap(module.LocalCluster, "__init__", start)


_QUEUES = "openmosix_queues"


def _adapt_queues(module: ModuleType) -> None:
    """The adapter relies on private names of multiprocessing, so it is used only with releases that have them."""
    if sys.implementation.name == "cpython" and (3, 8) <= sys.version_info < (3, 15):
        try:
            adapter = sys.modules.get(_QUEUES) or _load_queues()  # all kinds of queue share one log of tasks
        except ImportError:  # a Python that was built without ctypes
            return
        adapter.adapt(module)


def _load_queues() -> ModuleType:
    from importlib.util import module_from_spec, spec_from_file_location

    spec: Any = spec_from_file_location(_QUEUES, f"{os.path.dirname(__file__)}/{_QUEUES}.py")
    spec.loader.exec_module(adapter := module_from_spec(spec))
    return sys.modules.setdefault(_QUEUES, adapter)


_ADAPTERS: dict[str, Callable[[ModuleType], None]] = {
    "joblib._parallel_backends": _adapt_joblib,
    "multiprocessing.queues": _adapt_queues,
    "joblib.externals.loky.backend.queues": _adapt_queues,
    "distributed.deploy.local": _adapt_local_cluster,
    "dask.multiprocessing": lambda module: setattr(module, "CPU_COUNT", _Counts.cluster),
    "numba": _adapt_numba,
    "numexpr": _limiting("set_num_threads"),
    "pylint.lint.run": lambda module: _wrap(module, "_cpu_count", lambda _of_node: _Counts.cluster),
    "pyarrow": _limiting("set_cpu_count"),
    "threadpoolctl": _adapt_threadpoolctl,
    "torch": _limiting("set_num_threads", "set_num_interop_threads"),
}
"""By module: the function that changes it once it has been imported."""


class _ImportHook:
    """Sets the variables that a library reads when it is imported, and runs the library's adapter afterwards."""

    def __init__(self) -> None:
        self._inherited = {name: os.environ.get(name) for name in _THREAD_VARIABLES}

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name in _WORKER_VARIABLES:
            os.environ.setdefault(_WORKER_VARIABLES[name], str(_Counts.cluster))
        if path is None and _Counts.was_asked:
            self._limit_thread_variables()
        if name not in _ADAPTERS:
            return None
        from importlib.machinery import PathFinder, SourceFileLoader

        spec = PathFinder.find_spec(name, path, target)
        if spec is None or not isinstance(spec.loader, SourceFileLoader):
            return None

        class Loader(SourceFileLoader):
            def exec_module(self, module: ModuleType) -> None:
                super().exec_module(module)
                _ADAPTERS[name](module)

        spec.loader = Loader(name, spec.loader.path)
        return spec

    def _limit_thread_variables(self) -> None:
        for name, inherited in self._inherited.items():
            value = os.environ.get(name, "")
            if value != inherited and value.isdecimal():
                os.environ[name] = str(_within_node(int(value)))
