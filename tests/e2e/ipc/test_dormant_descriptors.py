"""A forked worker moves although it has inherited descriptors that cannot, and is recalled before it uses one."""

import pytest

from omlab.node import Node
from tests.e2e.conftest import IS_AWAY, PYTHON, ask, start
from tests.e2e.ipc.test_shared_descriptors import family
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
EVENT_LOOP = (
    "import fcntl, subprocess; counter = os.eventfd(5); (loop := select.epoll()).register(shared, select.EPOLLIN); "
    "wake, waker = os.pipe2(os.O_NONBLOCK); pidfd = os.pidfd_open(os.getpid()); timer = libc.timerfd_create(1, 0); "
    "libc.timerfd_settime(timer, 0, struct.pack('4q', 7, 0, 9000, 0), 0); netlink = socket.socket(16, 3); "
    "device = os.open('/dev/net/tun', os.O_RDWR); master = os.open('/dev/ptmx', os.O_RDWR); "
    "os.mkdir(folder := f'/tmp/dormant-{os.getpid()}'); "
    "libc.inotify_add_watch(watches := libc.inotify_init(), folder.encode(), 0x100)"
)
RESULTS_PIPE = "results, writer = os.pipe2(os.O_NONBLOCK); os.write(writer, b'onetwo'); os.close(writer)"
FIFO = "os.mkfifo(path := f'/tmp/requests-{os.getpid()}'); "
INPUTS = {
    "polled FIFO": FIFO + "source = os.open(path, os.O_NONBLOCK); sink = os.open(path, os.O_WRONLY)",
    "FIFO": FIFO + "os.set_blocking(source := os.open(path, os.O_NONBLOCK), True); sink = os.open(path, os.O_WRONLY)",
    "FIFO for both": FIFO + "source = os.open(path, os.O_RDWR | os.O_NONBLOCK); sink = os.dup(source)",
    "pipe": "source, sink = os.pipe()",
    "unix datagrams": "source, sink = (one.detach() for one in socket.socketpair(type=2 | os.O_NONBLOCK))",
    "polled unix stream": "source, sink = (one.detach() for one in socket.socketpair(type=1 | os.O_NONBLOCK))",
    "polled TCP": "source, sink = (one.detach() for one in connected_pair('127.0.0.1')); os.set_blocking(source, 0)",
    "UDP": "a, b = socket.socket(type=2), socket.socket(type=2); a.bind(('127.0.0.1', 0)); "
    "b.connect(a.getsockname()); source, sink = a.detach(), b.detach()",
    "terminal": "sink, source = os.openpty()",
}
"""Each opens the descriptor `source`, and `sink` to feed it."""
FORK_IDLE_WORKER = "os.fork() or (os.close(0), os.close(sink), libc.pause())"
DESCRIPTORS = (
    "[(os.readlink(f'/proc/self/fd/{fd}'), fcntl.fcntl(fd, fcntl.F_GETFL), os.get_inheritable(fd)) "
    "for fd in range(counter, watches + 1)]"
)


def test_a_worker_that_uses_none_stays_away_and_takes_nothing_from_its_parent(home: Node) -> None:
    with family(home, "tcp", f"{EVENT_LOOP}; peer.send(b'data'); os.write(waker, b'x')") as job:
        before = job.ask(DESCRIPTORS)
        for node in "23":
            assert not job.move(node)
            assert job.ask("select.select([], [file := open(f'{folder}/new', 'w')], [])[1] == [file]") == "True"
            assert job.is_away
        assert not job.move("home")
        assert not job.is_away
        assert job.ask(DESCRIPTORS) == before
        assert not job.move("2")
        job.leave()
        found = job.ask("len(loop.poll(0)), shared.recv(9), os.read(wake, 9), os.eventfd_read(counter)")
        assert (found, job.ask("events(watches, 1)")) == ("(1, b'data', b'x', 5)", "[(256, 'new')]")


@pytest.mark.parametrize(
    ("use", "result"),
    [
        ("os.eventfd_read(counter)", "5"),
        ("(poll := select.poll()).register(counter, 1); len(poll.poll(0))", "1"),
        slow("select.select([counter], [], [], 0)[0] == [counter]", "True"),
        slow(
            "subprocess.call(['python3', '-ISc', f'import os; os._exit(os.eventfd_read({counter}))'], "
            "pass_fds=[counter])",
            "5",
        ),
        ("subprocess.getoutput(f'exec {counter}< /dev/null; echo handler | cat')", "handler"),
        ("os.wait()[1] >> 8 if os.fork() else os._exit(os.eventfd_read(counter))", "5"),
        slow("(own := select.epoll()).register(counter, 1); len(own.poll(0))", "1"),
        slow("loop.modify(shared, select.EPOLLOUT); len(loop.poll(0))", "1"),
        ("os.major(os.stat(f'/dev/fd/{device}').st_rdev)", "10"),
        slow("os.major(os.fstat(os.open(f'/dev/fd/{device}', os.O_RDWR)).st_rdev)", "10"),
        slow("os.major(os.fstat(device).st_rdev)", "10"),
        slow("libc.timerfd_gettime(timer, times := (ctypes.c_long * 4)()); times[0]", "7"),
        slow("os.dup2(os.open('/dev/zero', 0), counter); sum(len(os.read(counter, 1)) for _ in range(99999))", "99999"),
        slow(
            "a, b = socket.socketpair(); socket.send_fds(a, [b'x'], [counter]); "
            "os.eventfd_read(*socket.recv_fds(b, 1, 1)[1])",
            "5",
        ),
    ],
)
def test_a_use_takes_place_at_home(home: Node, use: str, result: str) -> None:
    with family(home, "tcp", EVENT_LOOP) as job:
        assert not job.move("2")
        assert job.ask(use) == result
        assert not job.is_away


def test_a_worker_takes_nothing_from_a_non_blocking_pipe_that_its_parent_reads(home: Node) -> None:
    """As in `cppcheck -j`, where each worker inherits the pipes through which the earlier ones report."""
    with family(home, "pipe", RESULTS_PIPE) as job:
        assert not job.move("2")
        assert job.is_away
        job.leave()
        assert job.ask("os.read(results, 9)") == "b'onetwo'"


@pytest.mark.parametrize("kind", [name if "FIFO" in name else slow(name) for name in INPUTS])
def test_an_idle_worker_leaves_inherited_input_to_its_parent(home: Node, kind: str) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as parent:
        assert ask(parent, f"import time; {INPUTS[kind]}; 0") == "0"
        home.run(["migrate", worker := ask(parent, FORK_IDLE_WORKER), "2"])
        for _ in range(2):  # a relay would have taken the request long before the parent looks
            ask(parent, r"os.write(sink, b'request\n'); time.sleep(0.3)")
            assert ask(parent, "select.select([source], [], [], 5)[0] and os.read(source, 99)") == r"b'request\n'"
        assert home.path_of(f"/run/openmosix/hpc/pid/{worker}/where").read_text() == "2\n"
        ask(parent, f"os.kill({worker}, 9); os.wait()")


def test_a_worker_reads_such_a_pipe_at_home(home: Node) -> None:
    with family(home, "pipe", RESULTS_PIPE) as job:
        assert not job.move("2")
        job.leave("os.read(results, 3)")
        assert job.ask("os.read(results, 9)") == "b'two'"


def test_a_fifo_keeps_a_worker_at_home_if_it_cannot_be_dormant(home: Node) -> None:
    with family(home, "pipe", INPUTS["polled FIFO"]) as job:
        job.ask("os.dup2(source, 50); os.close(source); os.close(sink)")
        assert "has the FIFO /tmp/requests-" in job.move("2")


def test_a_polled_pipe_keeps_a_worker_at_home_if_it_cannot_be_dormant(home: Node) -> None:
    """The parent only waits now, but may read when the worker has ended."""
    with family(home, "pipe", RESULTS_PIPE) as job:
        job.ask("os.dup2(results, 50); os.close(results)")
        assert "descriptor 50 is a non-blocking or packet-mode pipe that others read too" in job.move("2")
        assert job.ask("os.read(50, 9)") == "b'onetwo'"
        assert not job.move("2")  # it is at its end


def test_a_worker_writes_to_a_pipe_whose_read_end_is_dormant(home: Node) -> None:
    pipe = "results, writer = os.pipe2(os.O_NONBLOCK); os.register_at_fork(after_in_parent=lambda: os.close(writer))"
    with family(home, "pipe", pipe) as job:
        for node in ("2", "home"):
            assert not job.move(node)
            assert job.ask(f"os.write(writer, b'{node}')") == str(len(node))
            assert job.is_away == (node != "home")
        job.leave()
        assert job.ask("os.read(results, 9), os.read(results, 9)") == "(b'2home', b'')"


def test_a_worker_closes_them_away_and_comes_home_with_other_files_at_their_numbers(home: Node) -> None:
    with family(home, "tcp", f"{EVENT_LOOP}; peer.send(b'data')") as job:
        identity = job.ask("os.stat('/etc/passwd')[1:3]")
        assert not job.move("2")
        assert job.ask("subprocess.check_output(['echo', '42'], preexec_fn=os.setsid)") == r"b'42\n'"
        assert job.ask("subprocess.getoutput('echo started')") == "started"
        job.ask("os.dup2(os.eventfd(7), counter); os.dup2(libc.epoll_create1(0), loop.fileno()); shared.close()")
        assert job.ask("os.fstat(os.dup2(os.open('/etc/passwd', 0), timer))[1:3]") == identity
        assert job.is_away
        assert not job.move("3")
        job.ask("a, b = os.pipe(); os.fork() or (os.read(a, 1), os._exit(os.major(os.fstat(device).st_rdev)))")
        job.ask("os.closerange(device, device + 1)")
        assert job.is_away
        assert job.ask("os.write(b, b'x'); os.wait()[1] >> 8") == "10"
        assert not job.is_away
        assert job.ask("os.eventfd_read(counter), loop.poll(0), libc.close(device)") == "(7, [], -1)"
        job.leave()
        assert job.ask("len(loop.poll(0)), os.eventfd_read(counter)") == "(1, 5)"


def test_the_peer_sees_the_end_when_a_worker_that_is_away_closes_last(home: Node) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as parent:
        ask(parent, "import multiprocessing; ours, peer = socket.socketpair(); (loop := select.epoll()).register(ours)")
        worker = ask(
            parent, "loop.register(peer); (pool := multiprocessing.get_context('fork').Pool(1)).apply(os.getpid)"
        )
        home.run(["migrate", worker, "2"])
        assert ask(parent, "os.close(fd := ours.detach()); select.select([peer], [], [], 0)[0]") == "[]"
        assert ask(parent, "pool.apply(os.close, [fd]); peer.recv(1)") == "b''"
        assert ask(parent, f"pool.apply(eval, [{IS_AWAY!r}]), pool.terminate()") == "(True, None)"


def test_a_child_of_a_pools_worker_comes_home_with_the_semaphores(home: Node) -> None:
    task = "os.wait()[1] >> 8 if os.fork() else os._exit((os.eventfd_read(counter), done.release())[0])"
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as parent:
        ask(parent, "import builtins, multiprocessing; forks = multiprocessing.get_context('fork'); 0")
        ask(parent, "builtins.counter, builtins.done = os.eventfd(5), forks.Semaphore(0); 0")
        home.run(["migrate", ask(parent, "(pool := forks.Pool(1)).apply(os.getpid)"), "2"])
        assert ask(parent, f"pool.apply(eval, [{task!r}]), done.get_value()") == "(5, 1)"
        assert ask(parent, f"pool.apply(eval, [{IS_AWAY!r}]), pool.terminate()") == "(False, None)"


def test_a_descriptor_in_the_workers_own_epoll_set_is_in_use(home: Node) -> None:
    with family(home, "tcp", EVENT_LOOP) as job:
        job.ask("(own := select.epoll()).register(counter)")
        assert f"is an eventfd that process {job.process.pid}, which stays, has as well" in job.move("2")


def test_the_parent_of_a_pool_goes_on_changing_its_event_loop(home: Node) -> None:
    watch = "loop.register(os.eventfd(1), select.EPOLLIN); os.eventfd_write(counter, 1)"
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as parent:
        ask(parent, "import multiprocessing; loop, counter = select.epoll(), os.eventfd(0); 0")
        worker = ask(parent, "(pool := multiprocessing.get_context('fork').Pool(1)).apply(os.getpid)")
        for node in ("2", "home"):
            ask(parent, watch)
            home.run(["migrate", worker, node])
            assert ask(parent, f"pool.apply(eval, [{IS_AWAY!r}])") == str(node == "2")
        assert ask(parent, "pool.terminate(); len(loop.poll(0)), os.eventfd_read(counter)") == "(2, 2)"
