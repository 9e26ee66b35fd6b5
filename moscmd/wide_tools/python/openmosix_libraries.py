"""Gives the cluster's count to the libraries that size their workers without `os.cpu_count`, or for threads too."""

from __future__ import annotations

import os
import sys

from openmosix_counts import ProcessorCounts
from openmosix_patching import attempt, wrap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any


def adapt(module: ModuleType) -> None:
    """Change a module that has just been imported."""
    _ADAPTERS[module.__name__](module)


def _widening(counter: str) -> Callable[[ModuleType], None]:
    return lambda module: wrap(module, counter, lambda *_arguments, **_options: ProcessorCounts.cluster)


def _adapt_joblib(module: ModuleType) -> None:
    """joblib's own count must stay the node's: it divides that among the BLAS threads of its workers."""

    def effective_n_jobs(of_node: Callable[..., int], backend: object, n_jobs: int | None) -> int:
        if n_jobs is not None and n_jobs < 0:
            cpus = min(ProcessorCounts.cluster, int(os.environ.get("LOKY_MAX_CPU_COUNT", ProcessorCounts.cluster)))
            n_jobs = max(1, cpus + 1 + n_jobs)
        return of_node(backend, n_jobs)

    for name in ("LokyBackend", "MultiprocessingBackend"):
        wrap(getattr(module, name, None), "effective_n_jobs", effective_n_jobs)


def _adapt_local_cluster(module: ModuleType) -> None:
    """dask gets more workers.  Each keeps the threads and the memory limit that it would have without --wide."""

    def start(original: Callable[..., None], cluster: object, *arguments: Any, **options: Any) -> None:
        is_default = len(arguments) <= 1 and all(options.get(name) is None for name in ("n_workers", "worker_class"))
        if is_default and options.get("processes") in (None, True):
            threads = options.get("threads_per_worker") or module.nprocesses_nthreads()[1]
            options.setdefault("memory_limit", 1 / max(1, module.CPU_COUNT // threads))  # a part of home's memory
            options.update(n_workers=max(1, ProcessorCounts.cluster // threads), threads_per_worker=threads)
        original(cluster, *arguments, **options)

    if hasattr(module, "nprocesses_nthreads") and hasattr(module, "CPU_COUNT"):
        wrap(module.LocalCluster, "__init__", start)


def _adapt_django(runner: ModuleType) -> None:
    """A worker takes its number from a Value, and never uses that again.  Once it counts as untouched, it can leave."""

    def init_worker(original: Callable[..., None], counter: Any, *arguments: Any, **options: Any) -> None:
        original(counter, *arguments, **options)
        attempt("releasing a worker's counter", _untouch, counter)

    if runner.ParallelTestSuite.init_worker is runner._init_worker:
        wrap(runner, "_init_worker", init_worker)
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
        return min(most, ProcessorCounts.cluster) if str(value).strip() == "auto" else of_node(value)

    vars(main)["parse_num_workers"] = parse_num_workers
    config.ini_config_types["num_workers"] = config.toml_config_types["num_workers"] = parse_num_workers
    if os.environ.get("MYPY_NUM_WORKERS") == "auto":  # compiled code parses it, and calls the original
        os.environ["MYPY_NUM_WORKERS"] = str(parse_num_workers("auto"))


_ADAPTERS: dict[str, Callable[[ModuleType], None]] = {
    "dask.multiprocessing": lambda module: setattr(module, "CPU_COUNT", ProcessorCounts.cluster),
    "distributed.deploy.local": _adapt_local_cluster,
    "django.test.runner": _adapt_django,
    "joblib._parallel_backends": _adapt_joblib,
    "mypy.main": _adapt_mypy,
    "pylint.lint.run": _widening("_cpu_count"),
    "tox.util.cpu": _widening("auto_detect_cpus"),
}
