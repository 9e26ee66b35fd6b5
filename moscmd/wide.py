"""`mosrun --wide`: makes the tools that choose their own number of processes count the cluster's processors.

A process never spans nodes, so whatever sizes a pool of threads (OpenMP, BLAS, the JVM) must keep counting its node.
That rules out a changed sched_getaffinity(2) or /sys.  A tool's own variables, such as CARGO_BUILD_JOBS, would overrule
its user's configuration files.  So each tool has a wrapper or a start-up file in `wide_tools/`, which does nothing
unless WIDE_VARIABLE is set.
"""

import os
import re
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from moscmd.command_texts import texts_of
from moscmd.mosctl.nproc import UsableProcessors, usable_processors
from moscmd.mosctl.request import QUERY_S
from moscmd.mpi_ranks import oversubscribing_variables
from moscmd.no_io_uring import add_to_preloads, install_library
from moscmd.placement_watch import warn
from omprotocol.control import request
from omprotocol.installed_compilers import compilers_on
from omprotocol.job_mark import WIDE_VARIABLE as WIDE_VARIABLE

PRELOAD_VARIABLE: Final = "OPENMOSIX_WIDE_PRELOAD"
"""The library that the wrappers of `_LIBUV_RUNTIMES` preload."""
TOOLS: Final = Path(__file__).absolute().with_name("wide_tools")
_LIBUV_RUNTIMES: Final = ("node", "julia")
_RUNTIME_BY_PATH: Final = re.compile(rf"/({'|'.join(_LIBUV_RUNTIMES)})(?![\w./-])")
_WRAPPED: Final = ("nproc", "ninja", "cmake", "meson", "cargo", "parallel", "snakemake", "mpirun", "mpiexec")
_START_UP_FILES: Final = {
    "R": ("R_PROFILE", "R/Rprofile.site"),
    "octave": ("OCTAVE_SITE_INITFILE", "octave/octaverc"),
}


def widen(command: Sequence[str] = ()) -> None:
    """Change the environment of this process for `command`, or say why not.  Raises MosixError."""
    usable = usable_processors()
    if usable.hosts:
        _announce_compilers()
        os.environ.update(wide_variables(usable, os.environ, command))
        _avoid_io_uring(command)
    else:
        warn(f"--wide counts only this node: {usable.why_alone}.")


def _announce_compilers() -> None:
    """The daemon knows only the system's compilers until it has seen others run."""
    request("placement.expect", {"programs": compilers_on(os.environ.get("PATH", os.defpath))}, timeout_s=QUERY_S)


def _avoid_io_uring(command: Sequence[str]) -> None:
    """Only the runtimes get the library: a 32-bit program or a sandbox cannot load it, and would print an error.

    If the command or its script names a runtime by a path, no wrapper is run, and so all its programs get the library.
    """
    has_path = any(map(_RUNTIME_BY_PATH.search, texts_of(command)))
    if not has_path and not any(map(shutil.which, _LIBUV_RUNTIMES)):
        return
    try:
        library = install_library()
    except OSError as error:
        why = f"--wide cannot keep a library in {error.filename}: {error.strerror}"
        warn(f"Node.js and Julia may stay at home. {why}. Set XDG_CACHE_HOME to another directory of yours.")
        return
    os.environ[PRELOAD_VARIABLE] = str(library)
    if has_path:
        add_to_preloads(library)


def wide_variables(
    usable: UsableProcessors, environment: Mapping[str, str], command: Sequence[str] = ()
) -> dict[str, str]:
    """The variables to set.  A tool that is missing gets no wrapper, or a build would take it to be installed."""
    path = environment.get("PATH", os.defpath)
    variables = oversubscribing_variables(command, environment) | {
        WIDE_VARIABLE: f"{usable.build_jobs},{usable.cpus},{usable.home_cpus}",
        "PATH": _led_by(
            [TOOLS / tool for tool in (*_WRAPPED, *_LIBUV_RUNTIMES) if shutil.which(tool, path=path)], path
        ),
        "PYTHONPATH": _led_by([TOOLS / "python"], environment.get("PYTHONPATH", "")),
    }
    for tool, (name, file) in _START_UP_FILES.items():
        if name not in environment and shutil.which(tool, path=path):
            variables[name] = str(TOOLS / file)
    return variables


def _led_by(directories: list[Path], search_path: str) -> str:
    """`search_path` with `directories` first, and without those of an enclosing `mosrun --wide`."""
    others = search_path.split(os.pathsep) if search_path else []
    return os.pathsep.join([*map(str, directories), *(one for one in others if Path(one).parent.name != TOOLS.name)])
