"""Counts the processors of the cluster or of the node, depending on who asks.

`os.cpu_count` sizes pools of processes and of threads alike.  So it gives the cluster's count only to the user's own
code, and to installed code that starts processes.  Other libraries, which mostly size threads by it, get the node's.
"""

from __future__ import annotations

import os
import sys

from openmosix_patching import without_file, wrap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType, ModuleType
    from typing import Any

without_file(sys._getframe().f_code, __name__)

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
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


class ProcessorCounts:
    """The processors of the cluster and of home.  `was_asked`: the user's code has got the cluster's count."""

    cluster = home = 0
    was_asked = False


def adapt_os() -> None:
    """Replace the functions that count processors, and explain why a processor of another node cannot be used."""
    for name in ("cpu_count", "process_cpu_count"):
        wrap(os, name, _count_by_caller)
    wrap(os, "sched_setaffinity", _explain_missing_processor)


def adapt_psutil(psutil: ModuleType) -> None:
    """A count of physical cores keeps the ratio to the logical ones that home has."""

    def cpu_count(of_node: Callable[..., int | None], *arguments: Any, **options: Any) -> int | None:
        count = of_node(*arguments, **options)
        if count and _may_start_processes(sys._getframe(1).f_back):
            return max(1, ProcessorCounts.cluster * count // (of_node() or count))
        return count

    wrap(psutil, "cpu_count", cpu_count)


def can_leave() -> bool:
    """The same test as om_is_wide in wrapper.bash."""
    try:
        with open("/proc/self/uid_map", "rb") as users:
            is_in_sandbox = users.readline().split()[2:] in ([], [b"1"])
    except OSError:  # a kernel without user namespaces, or a sandbox without /proc
        is_in_sandbox = not os.path.isdir("/proc/self")
    return not is_in_sandbox and _allowed_processors() >= ProcessorCounts.home


def _allowed_processors() -> int:
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    with open("/proc/self/status", "rb") as status:  # PyPy
        mask = status.read().partition(b"\nCpus_allowed:")[2].split()[0]
    return f"{int(mask.replace(b',', b''), 16):b}".count("1")


def _count_by_caller(of_node: Callable[..., int | None], *arguments: Any, **options: Any) -> int | None:
    count = of_node(*arguments, **options)
    return ProcessorCounts.cluster if _may_start_processes(sys._getframe(1).f_back) else count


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
    ProcessorCounts.was_asked = True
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
        if error.errno == EINVAL and ProcessorCounts.was_asked:
            hint = "under mosrun --wide, os.cpu_count() counts the cluster; os.sched_getaffinity(0) lists this node"
            error.strerror = f"{error.strerror} ({hint})"
        raise
