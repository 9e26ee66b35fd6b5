"""Makes the process pools of a Python below `mosrun --wide` count the cluster.  Runs in Python 3.7 and later.

`os.cpu_count` sizes pools of processes and of threads alike.  So it gives the cluster's count only to the user's own
code, and to installed code that starts processes.  Other libraries, which mostly size threads by it, get the node's.
The user's code may pass the count on as a number of threads; the common libraries then get the node's too.

Nothing else may change for the program.  So a step that does not fit this runtime or a library is left out.

This module imports nothing that Python has not loaded anyway, because every start pays for it.
"""

from __future__ import annotations

import _imp
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec
    from types import CodeType, FrameType, ModuleType
    from typing import Any

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
_WORKER_VARIABLES = {"_pytest": "PYTEST_XDIST_AUTO_NUM_WORKERS", "mesonbuild": "MESON_TESTTHREADS"}
"""By package: the variable that gives the number of its worker processes."""
_SIZING_PROCESSES = (
    "concurrent.futures.process",
    "black.concurrency",
    "django.test.runner",
    "flake8.checker",
    "pandarallel.core",
    "sphinx.cmd.build",
)
"""The modules of libraries that count processors only to size a pool of processes."""
_POOL_PACKAGES = ("multiprocessing", "multiprocess")
_STARTING_PROCESSES = {"Pool", "ProcessPoolExecutor", "fork"}
_SIZING_THREADS = ("threads", "threadpool", "dummy")  # multiprocessing.dummy.Pool has threads
_WORKERS_PER_HOST_MIN = 2  # as in balancer/starts/pools.py
_OWN_CODE = sys._getframe().f_code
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
    _attempt("hiding from coverage", _hide_from_coverage)
    _attempt("counting the cluster", _count_cluster, counts)


def _attempt(what: str, step: Callable[..., None], *arguments: Any) -> None:
    """The failure of a step is not the program's, so only `python -v` shows it."""
    try:
        step(*arguments)
    except Exception as error:
        if sys.flags.verbose:
            print(f"# mosrun --wide: {what} failed: {error!r}", file=sys.stderr)


def _without_file(code: CodeType, module: str) -> CodeType:
    """Rename the code and its functions in place.  Tracers skip code whose file name is in angle brackets."""
    _imp._fix_co_filename(code, f"<frozen {module}>")  # type: ignore[attr-defined]
    return code


def _hide_from_coverage() -> None:
    """A .pth file starts coverage.py in child processes so early that it has already seen the start-up files."""
    _without_file(_OWN_CODE, __name__)
    if "coverage.collector" in sys.modules:
        for collector in sys.modules["coverage.collector"].Collector._collectors:
            for file in __file__, f"{os.path.dirname(__file__)}/sitecustomize.py":
                collector.data.pop(os.path.realpath(file), None)


def _count_cluster(counts: str) -> None:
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
    return not is_in_sandbox and _allowed_processors() >= _Counts.home


def _allowed_processors() -> int:
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    with open("/proc/self/status", "rb") as status:  # PyPy
        mask = status.read().partition(b"\nCpus_allowed:")[2].split()[0]
    return f"{int(mask.replace(b',', b''), 16):b}".count("1")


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
    setattr(owner, name, wrapper if hasattr(original, "__get__") else _like_builtin(wrapper))


def _count_by_caller(of_node: Callable[..., int | None], *arguments: Any, **options: Any) -> int | None:
    count = of_node(*arguments, **options)
    return _Counts.cluster if _may_start_processes(sys._getframe(1).f_back) else count


def _may_start_processes(caller: FrameType | None) -> bool:
    if caller is None:
        return False
    module, file = str(caller.f_globals.get("__name__")), caller.f_code.co_filename
    package, _, part = module.partition(".")
    if package in _POOL_PACKAGES and part == "context":  # multiprocessing.cpu_count
        return _may_start_processes(caller.f_back)
    if package in _POOL_PACKAGES and part == "pool":
        return not isinstance(caller.f_locals.get("self"), caller.f_globals.get("ThreadPool", ()))
    if module in _SIZING_PROCESSES:
        return True
    is_library = "-packages/" in file or file.startswith((_STANDARD_LIBRARY, "<frozen "))
    if is_library and not _names_only_processes(caller):
        return False
    _Counts.was_asked = True
    return True


def _names_only_processes(caller: FrameType) -> bool:
    """Whether the calling function starts processes and sizes no threads, to judge by the names in it."""
    code = caller.f_code
    starters = _STARTING_PROCESSES.intersection(code.co_names)
    origins = [
        str(getattr(caller.f_globals.get(name), attribute, ""))  # it may have been imported under another name
        for name in starters
        for attribute in ("__module__", "__name__")
    ]
    names = " ".join([*code.co_names, *code.co_varnames, *origins]).lower()
    return bool(starters) and not any(word in names for word in _SIZING_THREADS)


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


def _widening(counter: str) -> Callable[[ModuleType], None]:
    return lambda module: _wrap(module, counter, lambda *_arguments, **_options: _Counts.cluster)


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


def _adapt_psutil(psutil: ModuleType) -> None:
    """A count of physical cores keeps the ratio to the logical ones that home has."""

    def cpu_count(of_node: Callable[..., int | None], *arguments: Any, **options: Any) -> int | None:
        count = of_node(*arguments, **options)
        if count and _may_start_processes(sys._getframe(1).f_back):
            return max(1, _Counts.cluster * count // (of_node() or count))
        return count

    _wrap(psutil, "cpu_count", cpu_count)


def _adapt_django(runner: ModuleType) -> None:
    """A worker takes its number from a Value, and never uses that again.  Once it counts as untouched, it can leave."""

    def init_worker(original: Callable[..., None], counter: Any, *arguments: Any, **options: Any) -> None:
        original(counter, *arguments, **options)
        _attempt("releasing a worker's counter", _untouch, counter)

    if runner.ParallelTestSuite.init_worker is runner._init_worker:
        _wrap(runner, "_init_worker", init_worker)
        runner.ParallelTestSuite.init_worker = runner._init_worker


def _untouch(value: Any) -> None:
    from mmap import MADV_DONTNEED

    (arena, _, _), _ = value.get_obj()._wrapper._state
    arena.buffer.madvise(MADV_DONTNEED)  # shared memory keeps its contents


def _adapt_mypy(main: ModuleType) -> None:
    """mypy sizes its threads by the same count, so only the word "auto" gets another meaning."""
    config, most = sys.modules["mypy.config_parser"], sys.modules["mypy.defaults"].MAX_AUTO_WORKERS
    of_node = main.parse_num_workers

    def parse_num_workers(value: str | int) -> Any:
        return min(most, _Counts.cluster) if str(value).strip() == "auto" else of_node(value)

    vars(main)["parse_num_workers"] = parse_num_workers
    config.ini_config_types["num_workers"] = config.toml_config_types["num_workers"] = parse_num_workers
    if os.environ.get("MYPY_NUM_WORKERS") == "auto":  # compiled code parses it, and calls the original
        os.environ["MYPY_NUM_WORKERS"] = str(parse_num_workers("auto"))


def _has_known_internals() -> bool:
    """Some adapters rely on private names of multiprocessing, so they are used only with releases that have them."""
    return sys.implementation.name == "cpython" and (3, 8) <= sys.version_info < (3, 16)


def _adapting_with(name: str) -> Callable[[ModuleType], None]:
    def adapt(module: ModuleType) -> None:
        if _has_known_internals():
            adapter = sys.modules.get(name) or _load_adapter(name)  # all kinds of queue share one log of tasks
            adapter.adapt(module)

    return adapt


def _announcing(pool_class: str, starter: str, count: Callable[..., int]) -> Callable[[ModuleType], None]:
    """The method `starter` starts workers.  `count` gets its arguments, and says how many begin with an exec."""

    def announce(*arguments: Any) -> None:
        workers = count(*arguments)
        if min(workers, _Counts.cluster) >= _Counts.home + _WORKERS_PER_HOST_MIN:
            (sys.modules.get("openmosix_pools") or _load_adapter("openmosix_pools")).announce(workers)

    def start(original: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        _attempt("announcing a pool", announce, *arguments)
        return original(*arguments, **options)

    return lambda module: _wrap(getattr(module, pool_class), starter, start) if _has_known_internals() else None


def _workers_of_pool(pool: Any) -> int:
    has_threads = isinstance(pool, sys.modules["multiprocessing.pool"].ThreadPool)
    return 0 if has_threads or pool._ctx.get_start_method() != "spawn" else int(pool._processes)


def _workers_of_executor(executor: Any) -> int:
    context = getattr(executor, "_mp_context", None) or executor._context
    is_spawning = not executor._processes and context.get_start_method() in ("spawn", "loky", "loky_init_main")
    return int(executor._max_workers) if is_spawning else 0


def _workers_of_test_run(group: Any, spec: Any) -> int:
    """pytest imports xdist past our hook.  xdist gets an id from execnet for each worker before it starts the first."""
    return int(group._autoidcounter) if not len(group) and spec.popen and not spec.python else 0


def _load_adapter(name: str) -> ModuleType:
    from importlib.util import module_from_spec, spec_from_file_location

    spec: Any = spec_from_file_location(name, f"{os.path.dirname(__file__)}/{name}.py")
    adapter = module_from_spec(spec)
    exec(_without_file(spec.loader.get_code(name), name), vars(adapter))
    return sys.modules.setdefault(name, adapter)


_adapt_queues, _adapt_values = _adapting_with("openmosix_queues"), _adapting_with("openmosix_values")
_adapt_executor = _announcing("ProcessPoolExecutor", "_adjust_process_count", _workers_of_executor)
_ADAPTERS: dict[str, Callable[[ModuleType], None]] = {
    "joblib._parallel_backends": _adapt_joblib,
    "multiprocessing.queues": _adapt_queues,
    "multiprocess.queues": _adapt_queues,
    "multiprocessing.sharedctypes": _adapt_values,
    "multiprocess.sharedctypes": _adapt_values,
    "loky.backend.queues": _adapt_queues,
    "joblib.externals.loky.backend.queues": _adapt_queues,
    "multiprocessing.pool": _announcing("Pool", "_repopulate_pool", _workers_of_pool),
    "concurrent.futures.process": _adapt_executor,
    "loky.process_executor": _adapt_executor,
    "joblib.externals.loky.process_executor": _adapt_executor,
    "execnet.multi": _announcing("Group", "makegateway", _workers_of_test_run),
    "distributed.deploy.local": _adapt_local_cluster,
    "dask.multiprocessing": lambda module: setattr(module, "CPU_COUNT", _Counts.cluster),
    "django.test.runner": _adapt_django,
    "mypy.main": _adapt_mypy,
    "numba": _adapt_numba,
    "numexpr": _limiting("set_num_threads"),
    "psutil": _adapt_psutil,
    "pylint.lint.run": _widening("_cpu_count"),
    "pyarrow": _limiting("set_cpu_count"),
    "threadpoolctl": _adapt_threadpoolctl,
    "torch": _limiting("set_num_threads", "set_num_interop_threads"),
    "tox.util.cpu": _widening("auto_detect_cpus"),
}
"""By module: the function that changes it once it has been imported."""


class _ImportHook:
    """Sets the variables that a library reads when it is imported, and runs the library's adapter afterwards."""

    def __init__(self) -> None:
        self._inherited = {name: os.environ.get(name) for name in _THREAD_VARIABLES}

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        _attempt("setting variables", self._set_variables, fullname)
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
            _attempt(f"adapting {fullname}", _ADAPTERS[fullname], module)

        vars(loader)["exec_module"] = exec_module
        return spec

    def _set_variables(self, module: str) -> None:
        if module in _WORKER_VARIABLES:
            os.environ.setdefault(_WORKER_VARIABLES[module], str(_Counts.cluster))
        if "." not in module and _Counts.was_asked:
            self._limit_thread_variables()

    def _limit_thread_variables(self) -> None:
        for name, inherited in self._inherited.items():
            value = os.environ.get(name, "")
            if value != inherited and value.isdecimal():
                os.environ[name] = str(_within_node(int(value)))
