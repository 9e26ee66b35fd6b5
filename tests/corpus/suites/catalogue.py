"""Which suites there are.  They test the installed packages of Debian 12, so nothing is compiled.

No test here names an address outside the virtual cluster.  Check that before you add one.
"""

import shlex
from dataclasses import dataclass, field
from pathlib import PurePath

_PYTEST = "python3 -B -m pytest -p turns -p no:cacheprovider -q --capture=sys --assert=plain --tb=short"


@dataclass(frozen=True)
class Part:
    """One process tree that prints its results as TAP.  `directory` is relative to the copy of the suite's files."""

    name: str
    command: tuple[str, ...]
    directory: str = "."


@dataclass(frozen=True)
class Suite:
    """The tests of the binary package `name`, which needs `packages` too.

    `files` are patterns in the source package `source`.  Without one, the binary package has the tests.
    `timed` and `excused` have patterns of "PART: TEST".  A timed test limits how long something may take, so that it
    can fail whenever a move stops the process.  An excused one may differ for the reason given.
    """

    name: str
    covers: str
    parts: tuple[Part, ...]
    source: str = ""
    files: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    timed: tuple[str, ...] = ()
    excused: dict[str, str] = field(default_factory=dict)


def _scripts(names: str, directory: str = ".") -> tuple[Part, ...]:
    """Perl's tests `t/NAME.t` below `directory`."""
    return tuple(
        Part(str(PurePath(PurePath(directory).name, name)), ("perl", "-I.", "-MTurns", f"t/{name}.t"), directory)
        for name in names.split()
    )


def _perl(name: str, covers: str, scripts: str, **more) -> Suite:
    return Suite(name, covers, _scripts(scripts), name, ("t",), **more)


def _module(module: str, selection: str = "") -> Part:
    """The tests of a Python module that pytest's `-k selection` chooses."""
    return Part(module.rpartition(".")[2], (*shlex.split(_PYTEST), "-k", selection, "--pyargs", module))


def _python(name: str, covers: str, *parts: Part, packages: tuple[str, ...] = (), **more) -> Suite:
    return Suite(name, covers, parts, packages=("python3-pytest", *packages), **more)


_CPYTHON = {
    **dict.fromkeys(("pty", "openpty", "fcntl", "epoll", "mmap", "resource", "posix"), ""),
    "signal": "Wakeup or ItimerTest or PendingSignalsTests or RaiseSignalTest or PidfdSignalTest",
    "socket": "BasicTCPTest or BasicUDPTest or UnixStreamTest or RecvmsgSCMRights or TestUnixDomain or Abstract",
}
_PSUTIL = (
    *("cpu_times", "terminal", "ionice_linux", "rlimit_get", "rlimit_infinity", "num_threads", "memory_maps", "uids"),
    *("gids", "test_nice", "test_status", "num_fds", "test_environ", "parents_and_children"),
)
"""One of these stands for all tests that watch a child.  Each of those fails if a move falls into it."""

SUITES = (
    _perl("libio-pty-perl", "terminals", "test pty_get_winsize"),
    _python(
        "python3-terminado",
        "terminals behind a web socket",
        _module("terminado.tests.basic_test", "test_basic or test_new"),
    ),
    _perl("libfile-fcntllock-perl", "record locks", "FcntlLock"),
    _perl(
        "libfile-nfslock-perl",
        "locks made of hard links, killed holders",
        "120_single 200_bl_ex 210_nb_ex 230_double 240_fork_ex 250_fork_sh 400_kill 410_die 420_crash",
    ),
    _perl("libasync-interrupt-perl", "signals, eventfd", "01_basic 02_pipe 03_signal 04_apipe 06_epipe"),
    _perl(
        "libev-perl",
        "timers, epoll, inotify",
        "01_timer 02_once 04_stat 08_async 09_brandon 11_signal",
        timed=("09_brandon: *",),
    ),
    _perl("libevent-perl", "timers, poll, FIFOs, signals", "fifo group hup idle io signal timeout_cb timer"),
    _perl(
        "libbsd-resource-perl",
        "limits, priorities",
        "getpriority getrlimit setpriority setrlimit",
    ),
    Suite(
        "libproc-wait3-perl",
        "wait3",
        (Part("test", ("perl", "-MTurns", "test.pl")),),
        "libproc-wait3-perl",
        ("test.pl",),
    ),
    _perl("libsocket-msghdr-perl", "sendmsg, recvmsg", "20send 30recv 40runtime"),
    _perl("libio-fdpass-perl", "passed descriptors", "01_basic"),
    _perl("libipc-sharelite-perl", "System V memory and semaphores", "sharelite unicode-key"),
    _perl(
        "libipc-shareable-perl",
        "System V objects that processes share",
        "05-sv 25-ipc 30-lock_operation 31-lock_semaphore 35-clean 38-ipchv 55-lsync 82-sig_child_ignore",
        packages=("libtest-sharedfork-perl",),
    ),
    _perl("liblinux-inotify2-perl", "inotify", "01_inotify"),
    _perl("libanyevent-fork-perl", "templates that fork workers", "01_early 02_template 03_new 04_tofrom"),
    _perl("libcoro-perl", "stacks of coroutines", "01_process 03_channel 08_join 12_exit 15_semaphore 19_handle"),
    _perl(
        "libdbd-sqlite3-perl",
        "locks and journals of SQLite",
        "06_tran 08_busy 28_schemachange 34_online_backup 56_open_flags rt_52573_manual_exclusive_lock",
    ),
    Suite(
        "libio-aio-perl",
        "file operations in threads",
        _scripts("01_stat 02_read 03_errors 04_fork 05_readdir 06_group"),
        "libio-aio-perl",
        ("t", "bin", "AIO.xs"),
    ),
    _perl("libipc-system-simple-perl", "the status of children", "02_exit 03_signal 04_capture 06_fail 09_system"),
    _perl("libpath-tiny-perl", "files, links, locks", "chmod filesystem input_output locking recurse symlinks temp"),
    _perl("libproc-daemon-perl", "sessions, orphans", "02_testmodule"),
    _perl("libsys-mmap-perl", "mapped files", "mmap munmap_errors"),
    _perl("libtest-tcp-perl", "forked servers on loopback", "01_simple 02_abrt 04_die 05_sigint 09_fork 14_listen"),
    _python(
        "python3-atomicwrites",
        "rename, link, fsync",
        _module("tests.test_atomicwrites"),
        source="python-atomicwrites",
        files=("tests",),
    ),
    Suite(
        "perl",
        "System V queues, interval timers, sockets, sigaction",
        (
            *_scripts("ipcsysv msg sem shm", "cpan/IPC-SysV"),
            *_scripts("itimer ualarm utime", "dist/Time-HiRes"),
            *_scripts("cachepropagate-unix io_pipe io_poll io_sock io_unix", "dist/IO"),
            *_scripts("sigaction waitpid", "ext/POSIX"),
            *_scripts("socketpair", "cpan/Socket"),
        ),
        "perl",
        ("cpan/IPC-SysV/t", "dist/Time-HiRes/t", "dist/IO/t", "ext/POSIX/t", "cpan/Socket/t"),
    ),
    _python(
        "python3.11",
        "terminals, locks, signals, sockets, mappings",
        *(Part(name, _module(f"test.test_{name}", chosen).command, "Lib") for name, chosen in _CPYTHON.items()),
        source="python3.11",
        files=("Lib/test/__init__.py", "Lib/test/support", *(f"Lib/test/test_{name}.py" for name in _CPYTHON)),
    ),
    _python(
        "python3-psutil",
        "a process's state and sockets in /proc",
        _module("psutil.tests.test_process", f"TestProcess and ({' or '.join(_PSUTIL)})"),
        _module("psutil.tests.test_connections", "TestUnconnectedSockets or TestConnectedSocket"),
        packages=("procps",),
        excused={"*::test_cpu_times_2": "After a return, /proc lacks the time used away: no call sets its counters."},
    ),
    _python(
        "python3-tornado",
        "TCP, pipes, SIGCHLD",
        _module(
            "tornado.test.iostream_test",
            "TestPipeIOStream or (TestIOStream and not (Mixin or SSL or TLS or Web or gaierror))",
        ),
        _module("tornado.test.process_test", "SubprocessTest"),
        _module("tornado.test.tcpserver_test"),
    ),
    _python(
        "python3-trio",
        "epoll, signals, pidfd, unix sockets",
        _module("trio._core.tests.test_io"),
        *(_module(f"trio.tests.test_{name}") for name in ("signals", "subprocess", "unix_pipes")),
        _module("trio.tests.test_highlevel_open_unix_stream"),
    ),
    _python(
        "python3-twisted",
        "inotify, children on terminals, unix sockets",
        _module("twisted.internet.test.test_inotify"),
        _module("twisted.internet.test.test_process", "EPollReactor"),
        _module("twisted.internet.test.test_unix", "EPollReactor"),
        packages=("python3-hamcrest",),
    ),
)
