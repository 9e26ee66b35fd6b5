"""States of the descriptor table, and passed descriptors."""

import os
import resource
import select
import signal
import socket
import sys
import tempfile

from job_steps import WAS_PLACED, fork, is_away, libc, need_home, say, start_orphan


def descriptors_in_flight() -> None:
    """Of the pipe, the socket and the file, it has closed its own descriptor.  Plain data precedes them."""
    start_orphan()
    (sender, receiver), (reader, writer), (near, far) = socket.socketpair(), os.pipe(), socket.socketpair()
    kept, named = open(__file__, "rb", buffering=0), os.open(__file__, os.O_RDONLY)
    os.write(writer, b"piped"), near.send(b"sent"), os.read(named, 3)
    sender.send(b"head")
    socket.send_fds(sender, [b"first"], [reader, far.fileno(), named, kept.fileno()])
    os.close(reader), os.close(named), far.close(), sender.close()
    need_home()
    head, (data, fds, _, _) = receiver.recv(4), socket.recv_fds(receiver, 9, 9)
    say(head, data, receiver.recv(1), os.write(writer, b"!"), [os.read(fd, 6) for fd in fds], kept.tell())


def renumbered_pipes() -> None:
    """A spawned worker does this with its pipes."""
    os.dup2(0, 70), os.dup2(1, 71), os.close(0), os.close(1)
    os.open(os.devnull, os.O_RDONLY), os.set_blocking(70, False)
    libc.inotify_init()
    os.dup2(71, 1)
    need_home()
    say(os.get_blocking(70), os.readlink("/proc/self/fd/70")[:4])


def pending_signals() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
    os.kill(os.getpid(), signal.SIGRTMIN), signal.raise_signal(signal.SIGRTMIN)
    need_home()
    say(len(list(iter(lambda: signal.sigtimedwait([signal.SIGRTMIN], 0), None))))


def send_and_close(sender: socket.socket, *fds: int) -> None:
    socket.send_fds(sender, [b"x"], fds)
    for fd in set(fds):
        os.close(fd)


def only_in_flight() -> None:
    """None of them can be opened by a name.  The memfd is sent twice, and the eventfd waits in a passed socket."""
    was_away, (sender, receiver), (near, far) = is_away(), socket.socketpair(), socket.socketpair()
    start_orphan()
    memory, files = os.memfd_create("passed"), [tempfile.mkstemp() for _ in range(3)]
    for fd in (memory, *dict(files)):
        os.write(fd, b"abcdef"), os.lseek(fd, 1, os.SEEK_SET)
    send_and_close(near, os.eventfd(5))
    send_and_close(sender, far.detach(), os.open(os.devnull, os.O_RDONLY), memory, memory, *dict(files))
    os.remove(files[0][1]), os.chmod(files[1][1], 0), os.rename(files[2][1], renamed := files[2][1] + "~")
    assert WAS_PLACED or is_away() == was_away
    need_home()
    inner, *fds = socket.recv_fds(receiver, 1, 9)[1]
    say([os.read(fd, 2) for fd in fds], os.eventfd_read(*socket.recv_fds(socket.socket(fileno=inner), 1, 1)[1]))
    os.remove(files[1][1]), os.remove(renamed)


def output_in_flight() -> None:
    start_orphan()
    sender, receiver = socket.socketpair()
    os.dup2(1, 2), send_and_close(sender, 1, 2)
    libc.inotify_init()
    os.dup2(socket.recv_fds(receiver, 1, 2)[1][0], 1)
    need_home()


def pipe_of_an_ended_child() -> None:
    """The child is from before the move, and alone has the output."""
    EARLY_PAIR[1].send(b"x"), os.wait()
    start_orphan()
    libc.inotify_init()
    os.dup2(socket.recv_fds(EARLY_PAIR[1], 1, 1)[1][0], 1)
    need_home()


def send_output_on_request() -> None:
    EARLY_PAIR[0].recv(1), say("ready")
    EARLY_PAIR[0].recv(1), send_and_close(EARLY_PAIR[0], 1)


def epoll_in_flight() -> None:
    start_orphan()
    (sender, receiver), waiting = socket.socketpair(), select.epoll()
    waiting.register(os.eventfd(1), select.EPOLLIN)
    socket.send_fds(sender, [b"x"], [waiting.fileno()]), waiting.close()
    need_home()
    say(len(select.epoll.fromfd(*socket.recv_fds(receiver, 1, 1)[1]).poll(0)))


def closed_but_watched() -> None:
    """Each file is still open: under another number, in a child or in flight.  Number 51 is watched twice."""
    start_orphan()
    (sender, receiver), (turn, give_turn), waiting = socket.socketpair(), os.pipe(), select.epoll()
    pipes = [os.pipe() for _ in range(5)]
    for number, (reader, _) in zip((50, 52, 53, 51, 51), pipes, strict=True):
        waiting.register(os.dup2(reader, number), select.EPOLLIN)
    os.close(50), os.close(52), send_and_close(sender, 53), os.close(pipes[2][0])
    child = fork("child", lambda: (os.close(51), os.read(turn, 1)))
    os.close(pipes[1][0])
    need_home()
    for step, (_, writer) in enumerate(pipes):
        os.write(writer, b"x")
        say(step, sorted(waiting.poll(0)))
    os.write(give_turn, b"x"), os.waitpid(child, 0), waiting.unregister(51), receiver.close()
    say("at last", sorted(waiting.poll(0)), len(os.listdir("/proc/self/fd")))


def closed_at_once() -> None:
    """The other end of a pipe and of a socket pair reports the hang-up without delay."""
    start_orphan()
    (reader, writer), (near, far), ends = os.pipe(), socket.socketpair(), select.poll()
    ends.register(reader, 0), ends.register(near, 0)
    need_home()
    os.close(writer), far.close()
    say(ends.poll(0) == [(reader, select.POLLHUP), (near.fileno(), select.POLLHUP)])


def watched_from_the_start() -> None:
    """The set, which a child shares, is from before the move."""
    start_orphan()
    reader, writer = EARLY_PIPE
    os.dup(reader), os.close(reader), EARLY_PAIR[0].send(b"x"), EARLY_PAIR[0].recv(1)
    need_home()
    os.write(writer, b"x"), EARLY_PAIR[0].send(b"x"), os.wait()
    say(EARLY_SET.poll(0) == [(reader, select.EPOLLIN)])


def poll_on_request() -> None:
    EARLY_PAIR[1].recv(1), os.close(EARLY_PIPE[0]), EARLY_PAIR[1].send(b"x"), EARLY_PAIR[1].recv(1)
    say("child", len(EARLY_SET.poll(0)))


def passed_events() -> None:
    """A child from before the move is passed a new eventfd.  The process of a pidfd has been reaped."""
    start_orphan()
    counter, pidfd = os.eventfd(0), os.pidfd_open(child := fork("child", lambda: None))
    os.waitpid(child, 0)
    socket.send_fds(EARLY_PAIR[0], [b"x"], [counter])
    EARLY_PAIR[0].recv(1)
    need_home()
    EARLY_PAIR[0].send(b"x")
    say(os.eventfd_read(counter), select.select([pidfd], [], [], 0)[0] == [pidfd])
    os.wait()


def count_on_request() -> None:
    (counter,) = socket.recv_fds(EARLY_PAIR[1], 1, 1)[1]
    EARLY_PAIR[1].send(b"x"), EARLY_PAIR[1].recv(1)
    os.eventfd_write(counter, 7)


def many_descriptors() -> None:
    """They have the numbers of the deputy's own, and go beyond the limit with which the process has left."""
    start_orphan()
    resource.setrlimit(resource.RLIMIT_NOFILE, (1100, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    with open(__file__) as file, select.epoll() as waiting:
        reader, writer = os.pipe()
        for fd in range(1010, 1040):
            os.dup2(file.fileno() if fd % 2 else reader, fd)
        waiting.register(1018, select.EPOLLIN)
        need_home()
        os.write(writer, b"x")
        say(waiting.poll(), os.read(1018, 1), os.read(1019, 3), os.read(1039, 4), len(os.listdir("/proc/self/fd")))
        say(resource.getrlimit(resource.RLIMIT_NOFILE)[0])


if sys.argv[1] == "many_descriptors":
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
if sys.argv[1] == "watched_from_the_start":
    EARLY_PAIR, EARLY_PIPE, EARLY_SET = socket.socketpair(), os.pipe(), select.epoll()
    EARLY_SET.register(EARLY_PIPE[0], select.EPOLLIN)
    fork("poller", poll_on_request)
if sys.argv[1] == "passed_events":
    EARLY_PAIR = socket.socketpair()
    fork("counter", count_on_request)
if sys.argv[1] == "pipe_of_an_ended_child":
    EARLY_PAIR = socket.socketpair()
    fork("sender", send_output_on_request)
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1), EARLY_PAIR[1].send(b"x")
