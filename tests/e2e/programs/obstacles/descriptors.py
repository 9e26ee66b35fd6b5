"""States of the descriptor table, and passed descriptors."""

import os
import resource
import select
import socket
import sys

from job_steps import fork, need_home, say, without_local_guest


def descriptors_in_flight() -> None:
    """Of the pipe, the socket and the file, it has closed its own descriptor.  Plain data precedes them."""
    without_local_guest()
    (sender, receiver), (reader, writer), (near, far) = socket.socketpair(), os.pipe(), socket.socketpair()
    kept, named = open(__file__, "rb", buffering=0), os.open(__file__, os.O_RDONLY)
    os.write(writer, b"piped"), near.send(b"sent"), os.read(named, 3)
    sender.send(b"head")
    socket.send_fds(sender, [b"first"], [reader, far.fileno(), named, kept.fileno()])
    os.close(reader), os.close(named), far.close(), sender.close()
    need_home()
    head, (data, fds, _, _) = receiver.recv(4), socket.recv_fds(receiver, 9, 9)
    say(head, data, receiver.recv(1), os.write(writer, b"!"), [os.read(fd, 6) for fd in fds], kept.tell())


def passed_events() -> None:
    """A child from before the move is passed a new eventfd.  The process of a pidfd has been reaped."""
    without_local_guest()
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
    without_local_guest()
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
if sys.argv[1] == "passed_events":
    EARLY_PAIR = socket.socketpair()
    fork("counter", count_on_request)
