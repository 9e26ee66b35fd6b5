"""What is known about particular programs and their files.  Pure.

No other module goes by a program's name or a file's suffix: a mechanism asks for a `ProgramProfile`, and reads the
field that it depends on.  To add a program, add a row to `_ROWS`.  A field's default is right for any program.

Any process can take any name, so a field may never grant a privilege.
"""

import functools
import re
from typing import Any, Final, NamedTuple


class ProgramProfile(NamedTuple):
    """The facts about one program."""

    # Which runs are placed
    can_be_learned: bool = True
    """Whether busy runs may make it a program that is placed."""
    is_worth_placing: bool = False
    """One busy run is evidence enough, and slow first runs are none against it: they only fill caches."""
    is_driver: bool = False
    """Its children are the steps of one piece of work.  They count for it, and run on its host."""
    waits_for_room: bool = False
    """Its runs do not depend on each other, so they may wait at home until a node has room."""
    may_hide_avx512: bool = False
    """It may start on a host with AVX-512 that home lacks, with a variable that keeps the C library from using it."""
    has_compiler_arguments: bool = False
    """Its options tell its kind of run, whether it only links, and whether it prints only diagnostics."""
    fits_compiler_jail: bool = False
    """If it only translates, it has the profile `COMPILATION`, and does not tell files apart by inode number."""

    # What it does on a host
    reads_process_files: bool = True
    """It may read its mounts, cgroups or network in /proc/PID."""
    keeps_name: bool = False
    """Its first process executes no other program."""
    writes_if_mapping_fails: bool = False
    """If it cannot map its output, it writes the same bytes from memory."""
    maps_finished: tuple[str, ...] = ()
    """Suffixes of files that it maps for reading, and that are replaced but never changed."""
    maps_unfinished: tuple[str, ...] = ()
    """Suffixes of files that it maps for writing, and that nobody uses until it has renamed them."""
    replaces: tuple[bytes, ...] = ()
    """Suffixes of files that it looks up only to replace them."""
    optional_counters: str = ""
    """A pattern for the paths of shared counters that it can do without, and that nobody watches."""
    probes_tcp: bool = False
    """It creates TCP sockets only to see which protocols exist."""
    probes_terminal: bool = False
    """It opens /dev/tty with O_NONBLOCK only to close it again, and ignores an error."""
    polls_cgroup: bool = False
    """It reads files of its cgroup again and again, and its results do not depend on them."""
    repeats_reads: bool = False
    """It repeats a read that a signal has ended, unless the handler raises an exception, which may lose data anyway."""
    sends_no_empty_packets: bool = False
    """It makes pairs of sockets for packets only to learn whether a child has started its program."""
    dispatches_calls: bool = False
    """It may use syscall user dispatch, which Linux shows only from 6.4 on.  So it does not move."""

    # How its runs are told apart
    is_interpreter: bool = False
    """Its first operand is the script, module or code that it runs."""
    options_with_value: tuple[bytes, ...] = ()
    """An interpreter's options whose value is the next argument."""
    imports_modules: bool = False
    """It reads many modules when it starts, and runs the one that follows -m."""
    serves_terminal: bool = False
    """If it has a terminal, it is a part of a login session and no job.  A shell is so only if it is interactive."""
    is_shell: bool = False

    # What it does to other processes
    leaves_files_to_children: bool = False
    """While it waits, it does not use the offsets that it shares with its children, although it catches signals."""
    is_debugger: bool = False
    """It opens the list of another process's mappings in order to debug or profile that process."""


UNKNOWN: Final = ProgramProfile()
COMPILATION: Final = ProgramProfile(keeps_name=True, replaces=(b".o",))
"""Of every job in a compiler jail."""

_GCC: Final = ("cc", "c++", "gcc", "g++", "gfortran")
_COMPILERS: Final = (*_GCC, "clang", "clang++", "rustc")
_COMMAND_SHELLS: Final = ("bash", "sh", "dash", "zsh", "fish", "ksh", "csh", "tcsh")
SHELLS: Final = frozenset({*_COMMAND_SHELLS, "login", "su", "sudo", "tmux", "screen"})
PLACED_AT_FIRST: Final = (*_COMPILERS, "javac")
"""The commands that a new node places before it has learned anything."""
COMPILER_FILES: Final = (
    *(f"/usr/bin/{name}" for name in (*_COMPILERS, "as")),
    *(f"/usr/lib*/gcc/*/*/{name}" for name in ("cc1", "cc1plus", "f951")),
)
"""Shell patterns for the programs that a compilation runs."""


def _tools(*names: str) -> str:
    """A pattern for programs of a tool chain, whose names may have a target before them and a version after them."""
    return rf"([^/]*-)?({'|'.join(map(re.escape, names))})(-[\d.]+)?"


def _interpreters(names: str, *options: bytes) -> tuple[str, ProgramProfile]:
    return rf"({names})[-\d.]*", ProgramProfile(is_interpreter=True, options_with_value=options)


_ROWS: Final = (
    (
        _tools(*_COMPILERS),
        ProgramProfile(
            is_worth_placing=True,
            is_driver=True,
            waits_for_room=True,
            may_hide_avx512=True,
            has_compiler_arguments=True,
        ),
    ),
    # Not Clang, which tells headers apart by device and inode number.
    (_tools(*_GCC), ProgramProfile(fits_compiler_jail=True)),
    (
        _tools("gcc", "g++", "cc1", "cc1plus", "clang", "as", "collect2", "ld", "ld.bfd", "ld.gold"),
        ProgramProfile(reads_process_files=False),
    ),
    # It starts its linker so: spawn in Rust's library/std/src/sys/process/unix/unix.rs.
    ("rustc", ProgramProfile(sends_no_empty_packets=True)),
    # Compiled modules: gcc/cp/module.cc.
    ("cc1plus", ProgramProfile(maps_finished=(".gcm",), maps_unfinished=(".gcm~",))),
    # Serving a linker's small reads and writes costs home more than running it.
    (r"([^/]*-)?ld(\.\w+)?", ProgramProfile(can_be_learned=False)),
    # createOnDiskBuffer in llvm/lib/Support/FileOutputBuffer.cpp.
    (r"lld|ld\.lld|rust-lld", ProgramProfile(writes_if_mapping_fails=True)),
    # These may be busy without a child for a while, and then start a whole build.
    ("make|gmake|ninja|samu|xargs|find|cargo|go|cmake|ctest", ProgramProfile(can_be_learned=False)),
    # Every Java virtual machine does this, but another program may use the network, or be watched with jstat.  HotSpot
    # ignores TMPDIR.  It reads the memory limit every 20 ms, to choose the number of its JIT threads.
    ("bin/javac", ProgramProfile(optional_counters="/tmp/hsperfdata_.*", probes_tcp=True, polls_cgroup=True)),
    # All runs of one of Go's tools map the same file of usage statistics: openMapped in golang.org/x/telemetry.
    # They also map the packages that they import, from the build's directory or its cache.
    (
        r"pkg/tool/linux_amd64/\w+",
        ProgramProfile(optional_counters=r".*/go/telemetry/local/.*\.count", maps_finished=("/_pkg_.a", "-d")),
    ),
    ("pkg/tool/linux_amd64/compile", ProgramProfile(is_worth_placing=True, waits_for_room=True)),
    ("wine(64)?(-preloader)?", ProgramProfile(dispatches_calls=True, can_be_learned=False)),
    # At every start: check_dev_tty in general.c.
    ("bash", ProgramProfile(probes_terminal=True)),
    ("python[^/]*", ProgramProfile(imports_modules=True, repeats_reads=True)),
    _interpreters("python|pypy", b"-W", b"-X"),
    _interpreters("perl", b"-I"),
    _interpreters("ruby", b"-I", b"-r"),
    _interpreters("php", b"-c", b"-d"),
    _interpreters("node", b"-r", b"--require", b"--import", b"-C", b"--conditions"),
    _interpreters("julia", b"-t", b"--threads", b"-p", b"--procs", b"-J"),
    _interpreters(
        "java", b"-cp", b"-classpath", b"--class-path", b"-p", b"--module-path", b"--add-opens", b"--add-modules"
    ),
    _interpreters("bash", b"-o", b"-O"),
    _interpreters("lua|luajit|dotnet|mono|R|octave|octave-cli|guile|awk|gawk|mawk|sh|dash|zsh|tclsh"),
    ("gdb|lldb|lldb-server|eu-stack|py-spy|pystack|austin|rbspy", ProgramProfile(is_debugger=True)),
    ("|".join(SHELLS), ProgramProfile(serves_terminal=True)),
    ("|".join(_COMMAND_SHELLS), ProgramProfile(is_shell=True, leaves_files_to_children=True)),
    ("g?make|timeout|xargs|su", ProgramProfile(leaves_files_to_children=True)),
)
"""A pattern for the last components of a program's path, and its facts.  A program has those of all its rows."""

SPAWNED_WORKER: Final = re.compile(
    rb"from multiprocessing\.(spawn|forkserver) |\.popen_loky_posix$|\.resource_tracker "
)
"""Is found in an argument of the workers and helpers that Python's `multiprocessing` and loky spawn."""
POOL_WORKER: Final = re.compile(
    rb"^from multiprocessing\.spawn import |\.popen_loky_posix$|^import sys;exec\(eval\(sys\.stdin\.readline"
)
"""Is found in an argument of the workers that `multiprocessing`, loky and pytest-xdist start, but of no helper."""
JOBSERVER_VARIABLES: Final = (b"MAKEFLAGS=", b"CARGO_MAKEFLAGS=")
"""The entries of an environment that may name make's jobserver."""
BATCH_JOB_VARIABLES: Final = ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID")
"""Variables that a batch system sets in its jobs."""

WATCHED_COUNTERS: Final = re.compile(r"/tmp/hsperfdata_[^/]+/\d+")
"""The path of the performance counters of a Java virtual machine, which the others of its user open."""
WATCHED_COUNTERS_LIBRARY: Final = "/libjvm.so"
"""Ends the name of the library that makes a process such a virtual machine."""

JOURNAL_SUFFIXES: Final = ("-journal", "-wal", "-shm")
"""SQLite adds these to the name of a database, for the files from which it repairs the database after a crash."""
DATABASE_HEADER: Final = b"SQLite format 3\0"
"""Begins a database.  SQLite refuses to write to an open database whose path has got another inode number."""

LOCKED_WITHOUT_PID: Final = (".gcda", ".gcno")
"""Suffixes of files whose users never ask which process holds a record lock: gcov's counts and notes."""
LOCKED_TO_WRITE: Final = (".gcno",)
LOCKED_TO_READ: Final = (".gcda", ".afdo")
"""Suffixes of the files that a compiler locks, one at a time, in gcov_open of gcc/gcov-io.cc: notes and profiles."""


@functools.lru_cache(maxsize=1024)
def profile_of(program: str) -> ProgramProfile:
    """The profile of a program, by its name or by its path without symbolic links."""
    facts: dict[str, Any] = {
        field: value
        for pattern, row in _ROWS
        if re.search(rf"(\A|/)({pattern})\Z", program)
        for field, value, default in zip(ProgramProfile._fields, row, UNKNOWN, strict=True)
        if value != default
    }
    return UNKNOWN._replace(**facts)
