"""A worker moves although it shares memory that it has not touched, and is recalled before it uses that memory."""

import pytest

from omlab.node import Node
from tests.e2e.conftest import IS_AWAY, PYTHON, ask, start
from tests.e2e.ipc.test_shared_descriptors import family
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
ANONYMOUS = "import mmap; page = mmap.mmap(-1, 8192); page[:6] = b'parent'"
EVERY_KIND = (
    "import mmap, multiprocessing.heap; folders, flags = ('/dev/shm', '/tmp'), os.O_RDWR | os.O_CREAT; "
    "fds = [os.memfd_create('m'), *(os.open(f'{one}/dormant{os.getpid()}', flags) for one in folders)]; "
    "pages = [os.ftruncate(fd, 8192) or mmap.mmap(fd, 4096, offset=4096) for fd in fds]; "
    "pages += mmap.mmap(-1, 5 << 30, mmap.MAP_SHARED | 0x4000), multiprocessing.heap.Arena(4096).buffer; "
    "[one.write(b'parent') for one in pages]; pages[0].madvise(mmap.MADV_DONTDUMP)"
)
SHARED_MAPPINGS = (
    "import re; "
    r"re.findall(r'(\S+ rw-s .*)\n(?:[^V].*\n)*(VmFlags.*?)(?: nr| sd)* \n', open('/proc/self/smaps').read())"
)


@pytest.mark.slow
def test_a_worker_that_touches_none_moves_on_and_gets_the_same_memory_back(home: Node) -> None:
    with family(home, "pipe", EVERY_KIND) as job:
        job.ask("import subprocess; helper = subprocess.Popen('cat', stdin=-1, stdout=-1); 0")
        before = job.ask(SHARED_MAPPINGS)
        assert before.count("rw-s") == 5
        for node in "23":
            assert not job.move(node)
            assert job.ask("os.writev(shared.fileno(), [b'own'])") == "3"
            assert job.ask(SHARED_MAPPINGS).count("memfd:openmosix-dormant") == 5
            assert job.is_away
        assert not job.move("home")
        assert not job.is_away
        assert job.ask(SHARED_MAPPINGS) == before
        assert not job.move("2")
        job.leave("[one.write(one[:6].upper()) for one in pages]; assert helper.communicate(b'x')[0] == b'x'")
        assert job.ask("{one[:12] for one in pages}") == "{b'parentPARENT'}"


@pytest.mark.parametrize(
    "use",
    [
        "page[6:12] = page[:6]",
        "a.send(b'parent'); b.recv_into(memoryview(page)[6:])",
        "a.send(b'..parent'); os.readv(b.fileno(), [bytearray(2), memoryview(page)[6:]])",
        slow("a.sendmsg([b'..', memoryview(page)[:6]]); page[6:12] = b.recv(9)[2:]"),
        slow("a.send(b'parent'); b.recvmsg_into([memoryview(page)[6:]])"),
        "os.wait() if os.fork() else os._exit(page.move(6, 0, 6) or 0)",
        slow("import threading; (thread := threading.Thread(target=page.move, args=(6, 0, 6))).start(); thread.join()"),
        slow("import signal; signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals()); page.move(6, 0, 6)"),
    ],
)
def test_a_use_takes_place_at_home(home: Node, use: str) -> None:
    with family(home, "pipe", ANONYMOUS) as job:
        assert not job.move("2")
        assert job.ask(f"a, b = socket.socketpair(); {IS_AWAY}") == "True"
        assert job.ask(f"{use}; {IS_AWAY}") == "False"
        job.leave()
        assert job.ask("page[:12]") == "b'parentparent'"


def test_a_worker_that_has_used_the_memory_stays_and_is_told_why(home: Node) -> None:
    with family(home, "pipe", ANONYMOUS) as job:
        job.ask("page[0]")
        assert f"it shares anonymous memory with process {job.process.pid}" in job.move("2")
        explained = " ".join(home.run(["mosctl", "explain", str(job.pid)]).stdout.split())
        assert f"8 KiB of anonymous memory, shared with process {job.process.pid} (python" in explained


def test_a_cache_that_another_process_writes_stays_at_home_although_it_was_read(home: Node) -> None:
    """As with nscd, whose clients get a descriptor of a file that they may not open."""
    server = (
        "import mmap; fd = os.open(name := f'/tmp/cache{os.getpid()}', os.O_RDWR | os.O_CREAT); "
        "os.write(fd, b'first'); page = mmap.mmap(fd, 0); os.close(fd)"
    )
    with family(home, "pipe", server) as job:
        job.ask("page.close(); fd = os.open(name, os.O_RDONLY); os.chmod(name, 0o600); 0")
        home.run(["sh", "-c", "chown root /tmp/cache*"])
        assert job.ask("page = mmap.mmap(fd, 0, prot=mmap.PROT_READ); os.close(fd); page[:]") == "b'first'"
        assert not job.move("2")
        assert job.ask(IS_AWAY) == "True"
        assert job.ask(f"page[:], {IS_AWAY}") == "(b'first', False)"


def test_other_memory_at_the_same_address_is_the_workers_own(home: Node) -> None:
    with family(home, "pipe", ANONYMOUS) as job:
        job.ask("address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(page))); 0")
        assert not job.move("2")
        assert job.ask("libc.mmap(address, 8192, 3, 0x31, -1, 0); page[:5] = b'child'; page[:5]") == "b'child'"
        assert job.is_away
        assert not job.move("home")
        assert job.ask("page[:6]") == r"b'child\x00'"
        job.leave()
        assert job.ask("page[:6]") == "b'parent'"


def test_a_bus_error_of_its_own_reaches_the_worker(home: Node) -> None:
    with family(home, "pipe", ANONYMOUS) as job:
        assert not job.move("2")
        job.ask("os.ftruncate(fd := os.memfd_create('m'), 1); own = mmap.mmap(fd, 1); os.ftruncate(fd, 0)")
        assert job.ask("os.WTERMSIG(os.wait()[1]) if os.fork() else own[0]") == "7"
        assert job.is_away


def test_the_last_user_at_home_does_not_take_the_memory_along(home: Node) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as parent:
        ask(parent, f"{ANONYMOUS}; import builtins, multiprocessing; builtins.page = page; 0")
        ask(parent, "idle, busy = (multiprocessing.get_context('fork').Pool(1) for _ in 'ab'); page.close()")
        home.run(["migrate", ask(parent, "idle.apply(os.getpid)"), "2"])
        writer = ask(parent, "busy.apply(exec, ['page[0] = 7']); busy.apply(os.getpid)")
        assert "it shares anonymous memory" in home.run(["migrate", writer, "3"], check=False).stderr
        assert ask(parent, "idle.apply(eval, ['page[0]']), idle.terminate(), busy.terminate()") == "(7, None, None)"
