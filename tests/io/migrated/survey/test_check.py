"""The survey of real processes: each reason to refuse a move is found, and no false one."""

import contextlib
import os
import socket
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.linux.netlink import messages
from migrated.linux.process_title import is_debugger
from migrated.mfs.server.open_fd_access import Grants, uses_of
from migrated.probe.sockets.unix_diag import UnixSocket, parse_socket, unix_sockets
from migrated.probe.status import children
from migrated.resources.identity import unhooked_programs
from migrated.survey.check import survey
from migrated.survey.transient_states import may_compare_files
from tests.support.interpreter import PYTHON
from tests.support.mfs_lab import eventually

FORK = "import signal\nchild = os.fork()\nif child == 0: signal.pause()\n"
END_OF_CHILD = "os.kill(child, 9); os.wait()"


@contextlib.contextmanager
def program(text, *prefix, pass_fds=(), at_end="", python=PYTHON):
    """Yield the PID of a Python program that has run `text` and waits.  It runs `at_end` before it exits."""
    code = f"import os, socket\n{text}\nprint(flush=True)\ninput()\n{at_end}"
    with subprocess.Popen(
        [*prefix, python, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=pass_fds
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            assert process.stdout.readline() == b"\n"
            yield process.pid
        finally:
            process.stdin.write(b"\n")
            process.stdin.close()


WALKER = f"""exec {sys.executable} -S -c 'import os; os.open("fifo", 0, dir_fd=os.open(".", 0))'"""


@pytest.mark.parametrize(("script", "may"), [("read line < fifo", True), (WALKER, False), ("exec sleep 600", False)])
def test_a_process_in_an_open_by_path_may_compare_files(tmp_path: Path, script: str, may: bool) -> None:
    os.mkfifo(tmp_path / "fifo")
    with subprocess.Popen(["sh", "-c", script], cwd=tmp_path) as process:
        try:
            waits_in = Path(f"/proc/{process.pid}/wchan")
            eventually(lambda: any(word in waits_in.read_text() for word in ("partner", "fifo", "nanosleep")), "a wait")
            assert may_compare_files([process.pid]) == may
        finally:
            process.kill()


def test_a_fifo_that_is_only_named_is_a_reason(tmp_path: Path) -> None:
    os.mkfifo(fifo := tmp_path / "fifo")
    with program(f"os.dup2(os.open('{fifo}', os.O_PATH), 20); os.close(3)") as pid:
        assert survey(pid).reasons == ["descriptor 20 only names a pipe or FIFO (O_PATH)"]


def test_a_deleted_file_that_is_open_under_two_names_is_a_reason(tmp_path):
    opening = "a = open('one', 'w'); os.link('one', 'two'); b = open('two'); os.remove('one'); os.remove('two')"
    with program(f"os.chdir('{tmp_path}'); {opening}") as pid:
        assert survey(pid).reasons == [f"it has the deleted file {tmp_path}/two open under two names"]


def test_a_socketpair_of_its_own_travels_and_a_shared_one_stays() -> None:
    with program("a, b = socket.socketpair()") as pid:
        assert survey(pid).reasons == []
    left, right = socket.socketpair()
    with left, right:
        with program("pass", pass_fds=(left.fileno(),)) as pid:
            assert survey(pid).reasons == []
            left.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            assert survey(pid).reasons == [f"descriptor {left.fileno()} is a socket that tells who has sent something"]
            left.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 0)
        with program("pass", pass_fds=(left.fileno(), right.fileno())) as pid:
            assert survey(pid).reasons == []
            assert sum(entry.kind == "unix" for _, entry in survey(pid).relayed) == 2


@pytest.mark.root
def test_tcp_and_udp_sockets_stay_at_home_and_others_are_a_reason() -> None:
    with program("a, b = socket.socket(), socket.socket(socket.AF_INET6, socket.SOCK_DGRAM); b.bind(('::', 0))") as pid:
        assert survey(pid).reasons == []
    with program("a = socket.create_server(('127.0.0.1', 0)); b = socket.create_connection(a.getsockname())") as pid:
        assert survey(pid).reasons == []
    for made, kind in (
        ("socket.AF_NETLINK, socket.SOCK_RAW, 0", "netlink"),
        ("socket.AF_NETLINK, socket.SOCK_RAW, 15", "netlink"),
        ("socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP", "raw"),
        ("socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_TCP", "raw"),
        ("socket.AF_PACKET, socket.SOCK_DGRAM, 0", "packet"),
    ):
        with program(f"a = socket.socket({made}); os.dup2(a.fileno(), 9); a.close()", "unshare", "-rn") as pid:
            assert f"descriptor 9 is a {kind} socket" in survey(pid).reasons


def test_the_kernel_names_the_peer() -> None:
    left, right = socket.socketpair()
    with left, right:
        numbers = os.fstat(left.fileno()).st_ino, os.fstat(right.fileno()).st_ino
        found = unix_sockets()
        assert (found[numbers[0]].peer, found[numbers[1]].peer) == (numbers[1], numbers[0])


def test_malformed_diag_replies_are_ignored() -> None:
    assert list(messages(struct.pack("=IHHII", 4000, 20, 0, 1, 0))) == []
    head = struct.pack("=BBBBIII", 1, 1, 1, 0, 77, 0, 0)
    assert parse_socket(head + struct.pack("=HH", 2, 2)) == UnixSocket(77, 1, 1, 0)
    assert parse_socket(head + struct.pack("=HHI", 8, 2, 78)) == UnixSocket(77, 1, 1, 78)


@pytest.mark.parametrize(
    ("text", "reasons"),
    [
        ("os.open('/', os.O_PATH)", []),
        ("os.pipe()", []),
        ("os.pipe2(os.O_DIRECT)", []),
        ("socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).detach()", [Why.UNIX_DATAGRAMS(fd=3)]),
        ("sock = socket.socket(socket.AF_UNIX); sock.bind(''); sock.listen()", [Why.ABSTRACT_LISTENER(fd=3)]),
        ("sock = socket.socket(socket.AF_UNIX); sock.bind('')", [Why.ABOUT_TO_LISTEN()]),
        ("import ctypes; ctypes.CDLL(None).personality(0x40000)", []),
        ("os.openpty()", []),
        ("os.pidfd_open(os.getpid())", []),
        ("os.eventfd(3)", []),
        ("os.eventfd(3, os.EFD_SEMAPHORE)", []),
    ],
)
def test_reasons(text: str, reasons: list[str]) -> None:
    with program(text) as pid:
        assert survey(pid).reasons == reasons


def test_an_eventfd_shared_outside_the_tree_is_a_reason() -> None:
    ours = os.eventfd(3)
    try:
        with program("pass", pass_fds=(ours,)) as pid:
            why = f"descriptor {ours} is an eventfd that process {os.getpid()}, which stays, has as well"
            assert survey(pid).reasons == [why]
    finally:
        os.close(ours)


@pytest.mark.parametrize("mapped", ["-1", "memory"], ids=["anonymous", "memfd"])
def test_memory_shared_only_within_the_tree_can_move(mapped: str) -> None:
    made = "import mmap\nmemory = os.memfd_create('x')\nos.ftruncate(memory, 4096)\n"
    shared = f"{made}mapped = mmap.mmap({mapped}, 4096)\n"
    with program(made):
        with program(shared) as pid:
            assert survey(pid).reasons == []
    with program(shared + FORK, at_end=END_OF_CHILD) as pid:
        assert survey(pid).reasons == []
        assert survey(children(pid)[0]).reasons[-1] == "monkey"


def test_the_terminal_of_a_session_stays_with_it() -> None:
    text = "import pty, signal\nchild, master = pty.fork()\nif child == 0: os.write(1, b'x'); signal.pause()\n"
    with program(text + "os.read(master, 1)", at_end=END_OF_CHILD) as pid:
        assert "holds the terminal of a session" in survey(pid).reasons


@pytest.mark.parametrize(("shared", "reasons"), [("Lock()", []), ("Value('i')", ["monkey"])])
@pytest.mark.root
@pytest.mark.parametrize("python", [PYTHON, sys.executable], ids=["system", "latest"])
def test_a_worker_may_share_semaphores_but_no_other_memory(shared: str, reasons: list[str], python: str) -> None:
    text = f"import multiprocessing\nshared = multiprocessing.{shared}\n" + FORK
    with program(text, at_end=END_OF_CHILD, python=python) as pid:
        assert survey(pid).reasons == []
        assert survey(children(pid)[-1]).reasons == reasons  # since Python 3.14, the first child tracks semaphores


def test_system_v_memory_keeps_a_process_at_home() -> None:
    text = "import ctypes\nlibc = ctypes.CDLL(None)\nlibc.shmat.restype = ctypes.c_void_p\n"
    text += "segment = libc.shmget(0, 4096, 0o600)\nlibc.shmat(segment, None, 0)\nlibc.shmctl(segment, 0, None)\n"
    with program(text) as pid:
        assert Why.SYSTEM_V_MEMORY.is_among(survey(pid).reasons)


def test_two_nodes_do_not_share_the_memory_of_a_file(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(bytes(4096))
    text = f"import mmap\nfile = open('{tmp_path}/file', 'r+b')\nmemory = mmap.mmap(file.fileno(), 4096)\n"
    with program(text) as one:
        assert survey(one).reasons == []
        with program(text) as other:
            assert survey(one).reasons == survey(other).reasons == ["monkey"]


@pytest.mark.root
def test_a_process_tree_is_surveyed_as_a_whole() -> None:
    ended = "early = os.fork()\nif early == 0: os._exit(7)\nos.waitid(os.P_PID, early, os.WEXITED | os.WNOWAIT)\n"
    with program("reader, writer = os.pipe()\n" + ended + FORK, at_end=END_OF_CHILD) as pid:
        found = survey(pid)
        assert found.reasons == []
        assert sorted([*found.zombies, *(one.facts.pid for one in found.members)]) == children(pid)
        assert len(found.zombies) == 1
        assert len(found.internal_pipes) == 1
        alone = survey(children(pid)[-1])
        assert (alone.reasons, alone.internal_pipes, len(alone.parted_pipes)) == ([], set(), 1)
    with program("reader, writer = os.pipe2(os.O_NONBLOCK)\n" + FORK, at_end=END_OF_CHILD) as pid:
        assert survey(children(pid)[-1]).reasons == ["holds both ends of a pipe that others hold too"]
    with program(FORK.replace("signal.pause", "os.open('/dev/fuse', 2); signal.pause"), at_end=END_OF_CHILD) as pid:
        child = children(pid)[0]
        while survey(child).reasons == []:
            pass
        assert survey(pid).reasons == [f"its child process {child}: direct_io"]


def test_a_path_descriptor_has_no_offset() -> None:
    with program(f"os.open({__file__!r}, os.O_PATH); os.open({__file__!r}, os.O_RDONLY)") as pid:
        assert [entry.fd for entry in survey(pid).files if entry.fd > 2] == [4]


@pytest.mark.root
def test_what_its_user_may_not_open_again_is_granted(tmp_path: Path) -> None:
    for directory in (tmp_path, *tmp_path.parents[:3]):
        directory.chmod(0o755)
    (tmp_path / "closed").mkdir(0o700)
    for name in ("closed/file", "private", "public"):
        (tmp_path / name).touch(0o600 if name == "private" else 0o644)
    opened = "".join(f"os.open({str(tmp_path / name)!r}, os.O_RDONLY)\n" for name in ("closed/file", "private"))
    dropped = "os.setgroups([]); os.setresgid(1000, 1000, 1000); os.setresuid(1000, 1000, 1000)"
    with program(opened + dropped) as pid:
        assert survey(pid).reasons == []
        grants = Grants.collect(list(uses_of(pid)), 1000, 1000, ())
    files = {name: os.stat(tmp_path / name) for name in ("closed/file", "private", "public")}
    keys = {name: (status.st_dev, status.st_ino) for name, status in files.items()}
    assert grants.open_file(keys["private"], os.O_RDWR) is None
    assert grants.open_file(keys["private"], os.O_RDONLY | os.O_TRUNC) is None
    for name in ("closed/file", "private"):
        descriptor = grants.open_file(keys[name], os.O_RDONLY)
        assert descriptor is not None
        os.close(descriptor)
    closed = os.stat(tmp_path / "closed")
    descriptor = grants.open_name((closed.st_dev, closed.st_ino), b"file")
    assert descriptor is not None
    assert os.stat(descriptor).st_ino == keys["closed/file"][1]
    os.close(descriptor)
    assert grants.open_name((closed.st_dev, closed.st_ino), b"other") is None
    grants.close()


def test_exiting_threads_are_not_mistaken_for_an_exit_of_the_process() -> None:
    churn = """
import threading
over = False
def again():
    while not over:
        threads = [threading.Thread(target=int) for _ in range(20)]
        for one in threads: one.start()
        for one in threads: one.join()
threading.Thread(target=again).start()
"""
    with program(churn, at_end="over = True") as pid:
        for _ in range(1000):
            assert children(pid) == []


@pytest.mark.root
@pytest.mark.parametrize(
    ("name", "why"),
    [("om-placer", Why.BEING_PLACED), ("om-home", Why.BEING_MOVED), ("strace", Why.TRACED), ("criu", Why.TRACED)],
)
def test_a_process_that_a_helper_holds_is_told_from_one_in_a_debugger(name: str, why: Why) -> None:
    seize = "import ctypes; libc = ctypes.CDLL(None); libc.prctl(15, b'{}'); assert not libc.ptrace(0x4206, {}, 0, 0)"
    with program("") as pid, program(seize.format(name, pid)):
        assert why.is_among(survey(pid).reasons)


@pytest.mark.root
def test_a_helper_that_acts_as_a_user_is_no_debugger() -> None:
    with program("import ctypes; ctypes.CDLL(None).prctl(15, b'om-placer'); os.seteuid(1000)") as helper:
        assert not is_debugger(helper)
    with program("import ctypes; ctypes.CDLL(None).prctl(15, b'om-placer'); os.setuid(1000)") as impostor:
        assert is_debugger(impostor)


def end_before_its_maps_are_read(monkeypatch, victim):
    read = unhooked_programs.read_layout

    def late_read(pid):
        if pid == victim:
            os.kill(pid, 9)
            eventually(lambda: not os.path.exists(f"/proc/{pid}"), "its parent has waited for it")
        return read(pid)

    monkeypatch.setattr(unhooked_programs, "read_layout", late_read)


REAPS = "import signal; signal.signal(signal.SIGCHLD, signal.SIG_IGN)\n"
BY_LOADER = """import subprocess
child = subprocess.Popen(["/lib64/ld-linux-x86-64.so.2", "/bin/cat"], stdin=-1, stdout=-1)
os.write(child.stdin.fileno(), b"x"); child.stdout.read(1)"""


def test_a_root_that_ends_during_its_survey_is_gone(monkeypatch):
    """The balancer expects this error; another would end the daemon."""
    with program(REAPS + BY_LOADER) as parent:
        (root,) = children(parent)
        end_before_its_maps_are_read(monkeypatch, root)
        with pytest.raises(ProcessGone):
            survey(root, for_move=True)


@pytest.mark.parametrize("start", [FORK, BY_LOADER], ids=["forked", "by the loader"])
def test_a_child_that_ends_during_the_survey_is_no_reason(monkeypatch, start):
    with program(REAPS + start) as root:
        (child,) = children(root)
        end_before_its_maps_are_read(monkeypatch, child)
        assert survey(root, for_move=True).reasons == []
        assert not os.path.exists(f"/proc/{child}")
