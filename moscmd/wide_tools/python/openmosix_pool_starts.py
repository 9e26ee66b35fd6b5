"""Sees how many workers a pool is about to spawn, and has `openmosix_pools` announce a large one to the daemon."""

from __future__ import annotations

import sys

from openmosix_counts import ProcessorCounts
from openmosix_patching import attempt, load, wrap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

_WORKERS_PER_HOST_MIN = 2  # as in balancer/starts/pools.py


def adapt(module: ModuleType) -> None:
    """Change a module with a class of pools that has just been imported."""
    if module.__name__ == "multiprocessing.pool":
        _announce_before(module.Pool, "_repopulate_pool", _workers_of_pool)
    elif module.__name__ == "execnet.multi":
        _announce_before(module.Group, "makegateway", _workers_of_test_run)
    else:
        _announce_before(module.ProcessPoolExecutor, "_adjust_process_count", _workers_of_executor)


def _announce_before(pool_class: type, starter: str, count: Callable[..., int]) -> None:
    """The method `starter` starts workers.  `count` gets its arguments, and says how many begin with an exec."""

    def announce(*arguments: Any) -> None:
        workers = count(*arguments)
        if min(workers, ProcessorCounts.cluster) >= ProcessorCounts.home + _WORKERS_PER_HOST_MIN:
            load("openmosix_pools").announce(workers)

    def start(original: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        attempt("announcing a pool", announce, *arguments)
        return original(*arguments, **options)

    wrap(pool_class, starter, start)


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
