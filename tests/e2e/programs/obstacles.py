"""Gets into the state that its argument names, makes a call that needs home, and prints what it then sees.

It begins when it has read a line.  Its output is the same wherever it has begun.
"""

import contextlib
import ctypes
import fcntl
import hashlib
import mmap
import os
import re
import resource
import select
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time

libc = ctypes.CDLL(None, use_errno=True)
NAMES = {os.getpid(): "root", os.getpgid(0): "first", os.getsid(0): "first"}


def say(*words: object) -> None:
    os.write(1, " ".join(map(str, words)).encode() + b"\n")


def is_away() -> bool:
    with open("/proc/thread-self/status") as status:
        return "Seccomp:\t2" in status.read()


def need_home() -> None:
    assert libc.inotify_init() >= 0, os.strerror(ctypes.get_errno())
    say("away" if is_away() else "home")


def fork(name: str, work) -> int:
    if not (pid := os.fork()):
        NAMES[os.getpid()] = name
        try:
            work()
        except BaseException as error:
            say(name, repr(error))
        os._exit(0)
    return pid


def orphan(work, before=lambda: None):
    """A function that calls `before`, and forks a child, which does `work` once it is an orphan."""

    def parent() -> None:
        before()
        pid = os.getpid()

        def child() -> None:
            while os.getppid() == pid:
                time.sleep(0.005)
            work()

        fork("orphan", child)

    return parent


def describe() -> None:
    say(*(NAMES.get(pid, "other") for pid in (os.getpid(), os.getpgid(0), os.getsid(0))), os.getppid() in NAMES)


def has_children() -> bool:
    try:
        os.waitpid(-1, os.WNOHANG | 0x40000000)
    except ChildProcessError:
        return False
    return True


def beside_orphans() -> None:
    """The root needs home while it has orphans in every kind of group and session."""

    def killed() -> None:
        orphan(answer)()
        os.kill(os.getpid(), signal.SIGKILL)

    def answer() -> None:
        os.write(done, b"x")
        used_s = time.process_time()
        os.read(turn, 1)
        describe()
        assert time.process_time() >= used_s
        os.write(done, b"x")

    (turn, give_turn), (wait, done) = os.pipe(), os.pipe()
    parents = (
        orphan(answer),
        killed,
        orphan(answer, os.setsid),
        orphan(answer, os.setpgrp),
        orphan(lambda: (os.setsid(), answer())),
        orphan(lambda: (fork("child", answer), answer(), os.wait()), os.setsid),
    )
    for parent in parents:
        os.waitpid(fork("parent", parent), 0)
    for _ in range(len(parents) + 1):
        os.read(wait, 1)
    signal.signal(signal.SIGCHLD, lambda *_: say("SIGCHLD"))
    need_home()
    for _ in range(len(parents) + 1):
        os.write(give_turn, b"x")
        os.read(wait, 1)
    say("children", has_children())


def in_orphan() -> None:
    wait, done = os.pipe()
    os.waitpid(fork("parent", orphan(lambda: (need_home(), describe()), os.setsid)), 0)
    os.close(done)
    os.read(wait, 1)


def root_ends() -> None:
    orphan(lambda: (need_home(), describe()))()
    sys.exit(7)


def root_is_killed() -> None:
    orphan(lambda: (need_home(), describe()))()
    os.kill(os.getpid(), signal.SIGKILL)


def late_session() -> None:
    """A parent has children from before and after its setsid."""

    def parent() -> None:
        turn, give_turn = os.pipe()
        children = [fork("before", lambda: (os.read(turn, 1), describe()))]
        os.setsid()
        children.append(fork("after", lambda: (os.read(turn, 1), describe())))
        need_home()
        os.write(give_turn, b"xx")
        for child in children:
            os.waitpid(child, 0)

    os.waitpid(fork("parent", parent), 0)


def main_thread_ends() -> None:
    def work() -> None:
        while "State:\tZ" not in open("/proc/self/status").read():
            time.sleep(0.005)
        need_home()
        os._exit(3)

    threading.Thread(target=work).start()
    libc.pthread_exit(0)


def without_local_guest() -> None:
    """Start an orphan that lives as long as this process, so that only a restore in place can bring the tree home."""
    wait, done = os.pipe()
    os.waitpid(fork("parent", orphan(lambda: (os.close(done), os.read(wait, 1)))), 0)


def unread_connections() -> None:
    """As gpg-agent: a daemon needs home before it has accepted its client.  A second client has an answer unread."""
    without_local_guest()
    with tempfile.TemporaryDirectory() as directory:
        server, early, late = (socket.socket(socket.AF_UNIX) for _ in range(3))
        server.bind(f"{directory}/socket")
        server.listen()
        early.connect(server.getsockname())
        accepted = server.accept()[0]
        accepted.send(b"unread")
        late.connect(server.getsockname())
        late.send(b"unaccepted")
        select.select([early], [], [])
        select.select([server], [], [])
        early.shutdown(socket.SHUT_WR)
        need_home()
        with contextlib.suppress(BrokenPipeError):
            say("sent after shutdown", early.send(b"x"))
        socket.send_fds(accepted, [b", later"], [1])
        accepted.close()
        late.shutdown(socket.SHUT_WR)
        say(early.recv(6), early.getpeername() == server.getsockname())
        data, (fd,), _, _ = socket.recv_fds(early, 99, 1)
        say(data, os.path.sameopenfile(fd, 1), early.recv(1))
        with server.accept()[0] as second:
            say(second.recv(99), second.recv(1), second.send(b"answer"))
        say(late.recv(99), late.recv(1))


def flood(sock: socket.socket) -> int:
    """Send the start of STREAM until all buffers are full, and return its length."""
    sent = 0
    while sent < len(STREAM) and select.select([], [sock], [], 0.3)[1]:
        sent += sock.send(STREAM[sent : sent + 65536], socket.MSG_DONTWAIT)
    return sent


def read_to_end(sock: socket.socket) -> bytes:
    return b"".join(iter(lambda: sock.recv(1 << 20), b""))


def tcp_to_itself() -> None:
    """One connection is full and half closed, one has lost its peer, one is not accepted, and one is from home."""
    without_local_guest()
    for end in EARLY_ENDS:
        end.send(b"early")
    for end in EARLY_ENDS:
        select.select([end], [], [])
    server = socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=True)
    port = server.getsockname()[1]
    full, accepted = socket.create_connection(("127.0.0.1", port)), server.accept()[0]
    sent, names = flood(full), (full.getsockname(), full.getpeername(), accepted.getpeername())
    full.shutdown(socket.SHUT_WR)
    accepted.send(b"back")
    with socket.create_connection(("::1", port)) as closed:
        left = server.accept()[0]
        closed.send(b"last")
    late = socket.create_connection(("127.0.0.1", port))
    need_home()
    say(names == (full.getsockname(), full.getpeername(), accepted.getpeername()), read_to_end(left))
    say(read_to_end(accepted) == STREAM[:sent], accepted.send(b" again"), accepted.close(), read_to_end(full))
    say(server.accept()[0].send(b"late"), read_to_end(late))
    say(EARLY_ENDS[0].send(b"later"), EARLY_ENDS[0].recv(5), EARLY_ENDS[1].recv(10, socket.MSG_WAITALL))


def tcp_unread() -> None:
    """All buffers are full in both directions.  The peer is at home, and answers with a digest of what it has got."""
    without_local_guest()
    sock = socket.create_connection(("127.0.0.1", int(sys.argv[2])))
    sent, names = flood(sock), (sock.getsockname(), sock.getpeername())
    need_home()
    say(names == (sock.getsockname(), sock.getpeername()), sock.recv(len(STREAM), socket.MSG_WAITALL) == STREAM)
    sock.shutdown(socket.SHUT_WR)
    say(read_to_end(sock) == hashlib.sha256(STREAM[:sent]).digest())


def tcp_peer() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        say(server.getsockname()[1])
        while sock := server.accept()[0]:
            with sock:
                sock.sendall(STREAM)
                sock.sendall(hashlib.sha256(read_to_end(sock)).digest())


def tcp_unaccepted() -> None:
    """Of three clients of its own, one has sent nothing, one has sent a request, and one has closed."""
    without_local_guest()
    server = socket.create_server(("127.0.0.1", 0))
    silent, asking, closed = (socket.create_connection(server.getsockname()) for _ in range(3))
    asking.send(b"request"), asking.shutdown(socket.SHUT_WR), closed.send(b"last"), closed.close()
    need_home()
    (first, one), (second, other), (third, _) = (server.accept() for _ in range(3))
    say((one, other) == (silent.getsockname(), asking.getsockname()), os.get_blocking(asking.fileno()))
    say(read_to_end(second), read_to_end(third), first.send(b"1"), second.send(b"2"), silent.recv(9), asking.recv(9))


def tcp_over_a_frame() -> None:
    """Its connections to itself hold more than one message between shims can."""
    without_local_guest()
    server, filled = socket.create_server(("127.0.0.1", 0)), []
    while sum(sent for _, _, sent in filled) < 20 << 20:
        client = socket.create_connection(server.getsockname())
        filled.append((client, server.accept()[0], flood(client)))
    need_home()
    say(all(end.recv(sent, socket.MSG_WAITALL) == STREAM[:sent] for _, end, sent in filled))


def packets() -> None:
    """Packets wait in a pair, and datagrams in a pair and from a peer that has gone.  Then it listens for packets."""
    without_local_guest()
    pairs = [socket.socketpair(type=kind) for kind in (socket.SOCK_SEQPACKET, socket.SOCK_DGRAM, socket.SOCK_DGRAM)]
    for sender, _ in pairs:
        sender.send(b"one"), sender.send(b""), sender.send(b"two")
    pairs[-1][0].close()
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
        server.bind(tempfile.mktemp())
        server.listen()
        need_home()
    say([[receiver.recv(9) for _ in range(3)] for _, receiver in pairs])


def packets_from_home() -> None:
    """It inherits a connection and a listener.  Its parent sends packets to both."""
    without_local_guest()
    connection, server = (socket.socket(fileno=int(fd)) for fd in sys.argv[2:])
    connection.send(b"go")
    select.select([connection], [], []), select.select([server], [], [])
    need_home()
    say([connection.recv(9) for _ in range(3)], connection.send(b"back"), connection.recv(9))
    with server.accept()[0] as second:
        say(second.recv(9), second.recv(9))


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


def forkserver() -> None:
    """As Python's: a client passes a pipe before the server has accepted it.  Another client only sends data."""
    was_away = is_away()
    server, passing, plain = (socket.socket(socket.AF_UNIX) for _ in range(3))
    server.bind(tempfile.mktemp())
    server.listen()
    plain.connect(server.getsockname()), plain.send(b"plain"), passing.connect(server.getsockname())
    reader, writer = os.pipe()
    socket.send_fds(passing, [b"pipe"], [writer])
    os.close(writer), passing.close()
    assert WAS_PLACED or is_away() == was_away
    without_local_guest()
    need_home()
    for data, fds, _, _ in [socket.recv_fds(server.accept()[0], 9, 9) for _ in range(2)]:
        say(data, [(os.write(fd, b"x"), os.close(fd)) for fd in fds])
    say(os.read(reader, 9), os.read(reader, 9))


def read_polling(fd: int, count: int) -> bytes:
    data = b""
    while len(data) < count and select.select([fd], [], []) and (part := os.read(fd, count - len(data))):
        data += part
    return data


def shared_pipe() -> None:
    """It polls descriptor 3, and reads less than there is.  Its shell reads the rest."""
    without_local_guest()
    say(len(read_polling(3, 70001)))  # more than is copied to it before it asks
    need_home()
    say(read_polling(3, 4))


def fifos_from_home() -> None:
    """One has a writer that waits for room.  The writer of the other has gone."""
    without_local_guest()
    full, ended = os.open("full", os.O_RDONLY | os.O_NONBLOCK), os.open("ended", os.O_RDONLY)
    first = read_polling(full, 2), read_polling(ended, 2)
    need_home()
    say(hashlib.md5(first[0] + read_polling(full, 1 << 30)).hexdigest(), first[1], read_polling(ended, 99))


def own_fifos() -> None:
    """As make's jobserver, as a shell's semaphore that has lost its name, and one whose writer has gone."""
    without_local_guest()
    os.chdir(tempfile.mkdtemp())
    for name in ("tokens", "removed", "left"):
        os.mkfifo(name)
    tokens, removed = os.open("tokens", os.O_RDWR), os.open("removed", os.O_RDWR)
    left = os.open("left", os.O_RDONLY | os.O_NONBLOCK)
    os.write(tokens, b"++"), os.write(removed, b"--"), os.remove("removed")
    os.system("printf last > left")
    need_home()
    os.system("printf . > tokens"), os.write(removed, b".")
    say(os.read(tokens, 9), os.read(removed, 9), read_polling(left, 9))


def fifo_in_vfork() -> None:
    """The child opens a FIFO, and then a file that needs home.  The reader must see no end of file in between."""
    without_local_guest()
    os.mkfifo(path := tempfile.mktemp())
    reader = fork("reader", lambda: say(open(path).read().strip()))
    opens = [(1, path, os.O_WRONLY, 0), (0, "/sys/class", os.O_RDONLY, 0)]
    actions = [(os.POSIX_SPAWN_OPEN, *one) for one in opens]
    for child in (os.posix_spawn("/bin/echo", ["echo", "spawned"], {}, file_actions=actions), reader):
        os.waitpid(child, 0)
    need_home()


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


def workers() -> None:
    """Two children share new memory with their parent, which has pidfds of them.  Each has an epoll set of its own."""

    def work() -> None:
        with select.epoll() as waiting:
            waiting.register(turn, select.EPOLLIN)
            os.write(done, b"x")
            waiting.poll()
        memory[mmap.PAGESIZE + os.read(turn, 1)[0]] = memory[0]

    without_local_guest()
    memory, (turn, give_turn), (wait, done) = mmap.mmap(-1, 2 * mmap.PAGESIZE), os.pipe(), os.pipe()
    memory[:2] = b"ab"
    children = [fork("worker", work) for _ in range(2)]
    pidfds = [os.pidfd_open(child) for child in children]
    os.read(wait, 1), os.read(wait, 1)
    need_home()
    memory[0] = memory[1]
    os.write(give_turn, bytes([0, 1]))
    say([os.waitid(os.P_PIDFD, fd, os.WEXITED).si_status for fd in pidfds], memory[mmap.PAGESIZE :][:2])


def removed_on_overlay() -> None:
    """An overlay has no file handles."""
    without_local_guest()
    os.chdir(tempfile.mkdtemp(dir="/tmp/overlay"))
    with open("file", "w+") as file:
        print("kept", file=file, flush=True)
        os.remove("file")
        os.rmdir(os.getcwd())
        need_home()
        say(os.pread(file.fileno(), 9, 0), os.listdir(), os.listdir(".."))


def is_free(lock, name: str) -> bool:
    def attempt() -> None:
        with open(name, "w") as file, contextlib.suppress(BlockingIOError):
            lock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os._exit(1)

    return bool(os.waitpid(fork("rival", attempt), 0)[1])


def locked_twice() -> None:
    """Each locked file is open twice.  The record lock is from before the move."""
    without_local_guest()
    with tempfile.NamedTemporaryFile() as first, open(first.name) as second, open(EARLY.name) as again:
        fcntl.flock(second, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.close(0)
        need_home()
        say(WAS_PLACED or not is_free(fcntl.lockf, again.name), is_free(fcntl.flock, first.name))
        fcntl.flock(second, fcntl.LOCK_UN)
        say(is_free(fcntl.flock, first.name), os.write(first.fileno(), b"ab"), second.read())


def lock_early() -> list[str]:
    """Lock descriptors 20 to 24, and return their names.  An orphan at home shares 20, like flock(1)."""
    names = []
    for number, lock in enumerate([fcntl.flock] * 4 + [fcntl.lockf], 20):
        fd, name = tempfile.mkstemp()
        os.dup2(fd, number), os.close(fd), names.append(name)
        lock(number, fcntl.LOCK_EX)
        if number == 20:
            without_local_guest()
    return names


def locks_renumbered() -> None:
    """The locks are from before the move.  Their descriptors are closed, moved, duplicated, or left to a child."""
    turn, give_turn = os.pipe()
    child = fork("child", lambda: (os.close(21), os.close(22), os.read(turn, 1)))
    os.dup2(21, 31), os.dup2(22, 12), os.dup2(24, 14), os.write(31, b"ab")
    for fd in (20, 21, 23):
        os.close(fd)
    without_local_guest()
    need_home()
    say([is_free(fcntl.flock, name) for name in LOCKED[:4]], is_free(fcntl.lockf, LOCKED[4]))
    say(os.lseek(31, 0, os.SEEK_CUR), os.write(14, b"abc"), os.lseek(24, 0, os.SEEK_CUR))
    os.write(give_turn, b"x"), os.waitpid(child, 0)
    fcntl.flock(31, fcntl.LOCK_UN), fcntl.flock(12, fcntl.LOCK_UN)
    say([is_free(fcntl.flock, name) for name in LOCKED[1:4]])


def locked_as_local_guest() -> None:
    barred = bar_restore_in_place()
    os.close(libc.inotify_init())
    with tempfile.NamedTemporaryFile() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        os.chmod(barred, 0o700)
        os.getpriority(os.PRIO_USER, 0)  # a local guest could not make this call
        need_home()
        say(is_free(fcntl.flock, file.name), fcntl.flock(file, fcntl.LOCK_UN), is_free(fcntl.flock, file.name))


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


def traced_child() -> None:
    def work() -> None:
        assert libc.ptrace(0, 0, 0, 0) == 0  # PTRACE_TRACEME
        need_home()

    os.waitpid(fork("child", work), 0)


def thread_apart() -> None:
    thread = threading.Thread(target=lambda: (libc.unshare(0x200), need_home()))  # CLONE_FS
    thread.start()
    thread.join()


def lasting_orphan() -> None:
    without_local_guest()
    while is_away():
        time.sleep(0.05)
    need_home()


def bar_restore_in_place() -> str:
    """A moved job can only become a local guest while it may not enter the returned directory, which it is in."""
    os.chdir(path := tempfile.mkdtemp())
    os.chmod(path, 0o700 if WAS_PLACED else 0)
    return path


def long_paths() -> None:
    """Of its directory, an open file, a mapped file, and the program of a child."""
    without_local_guest()
    os.makedirs(path := tempfile.mkdtemp() + ("/" + "d" * 200) * 19)
    os.chdir(path)
    child = subprocess.Popen([shutil.copy("/bin/cat", "./cat")], stdin=subprocess.PIPE)
    with open("cat", "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) as memory:
        need_home()
        say(os.getcwd() == path, file.read(4), memory[:4])
    child.communicate(b"through cat\n")


def beyond_path_max() -> None:
    """As in gnulib's check for getcwd.  A directory and a file are open there, and the file is mapped."""
    os.chdir(top := tempfile.mkdtemp())
    for _ in range(21):
        os.mkdir("d" * 200), os.chdir("d" * 200)
    above = os.open("..", os.O_RDONLY)
    with open("file", "w+b", buffering=0) as file:
        file.write(b"deep")
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) as memory:
            need_home()
            say(len(os.getcwd()) - len(top), os.listdir(), len(os.listdir(above)), file.write(b"er"), memory[:4])
    say(os.stat("file").st_size, os.rename("file", f"{top}/file"))


def barred_above() -> None:
    """It may search its working directory, but no longer the path to it."""
    without_local_guest()
    os.makedirs(path := tempfile.mkdtemp() + "/below")
    os.chdir(path), os.mkdir("here"), os.chmod("..", 0)
    need_home()
    say(os.getcwd() == path, os.listdir())


def adopted() -> None:
    """The root has become a subreaper at home, and adopts a daemon."""
    without_local_guest()
    os.waitpid(fork("parent", orphan(lambda: (need_home(), describe()), os.setsid)), 0)
    os.wait()


def execute_only() -> None:
    """subprocess calls vfork, so the child that needs home shares this memory."""
    os.chmod(program := shutil.copy("/bin/echo", tempfile.mkdtemp()), 0o111)
    subprocess.run([program, "executed"], check=True)
    need_home()


def system_v() -> None:
    without_local_guest()
    queue = libc.msgget(0, 0o600)
    need_home()
    say(libc.msgctl(queue, 0, None))


def moved_vdso() -> None:
    """It is moved back before the C library can miss it."""

    def move(origin: int, target: int) -> None:
        for start, end in parts:
            arguments = origin + start, end - start, end - start, 3, target + start  # MREMAP_MAYMOVE | MREMAP_FIXED
            assert libc.syscall(25, *map(ctypes.c_long, arguments)) != -1

    with open("/proc/self/maps") as maps:
        found = [[int(edge, 16) for edge in line.split()[0].split("-")] for line in maps if re.search(r"\[v[vd]", line)]
    first = found[0][0]
    parts = [(start - first, end - first) for start, end in found]
    move(first, 1 << 40)
    libc.inotify_init()
    move(1 << 40, first)
    say("away" if is_away() else "home")
    say(time.time() > 0)


def shared_otherwise() -> None:
    """Parent and child have shared memory from the start.  The child replaces its own, at the same address."""
    address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(SHARED)))
    SHARED[0] = 1

    def work() -> None:
        libc.mmap(address, mmap.PAGESIZE, 3, mmap.MAP_SHARED | mmap.MAP_ANONYMOUS | 0x10, -1, 0)  # MAP_FIXED
        SHARED[0] = 2
        need_home()
        say("child", SHARED[0])

    os.waitpid(fork("child", work), 0)
    say("parent", SHARED[0])


def clone3_namespace() -> None:
    python = ctypes.PyDLL(None)
    arguments = struct.pack("8Q", 0x1000_0000, 0, 0, 0, signal.SIGCHLD, 0, 0, 0)  # CLONE_NEWUSER
    if not (child := python.syscall(435, arguments, len(arguments))):
        need_home()
        os._exit(0)
    os.waitpid(child, 0)


def large_memfd() -> None:
    os.ftruncate(fd := os.memfd_create("large"), 20 << 20)
    with mmap.mmap(fd, 0) as memory:
        memory[:] = b"x" * len(memory)
        need_home()
        memory[0] = 0
        say(os.pread(fd, 2, 0), memory[-1])


def subreaper() -> None:
    """A child adopts its grandchild, and waits for it."""

    def adopt() -> None:
        assert libc.prctl(36, 1, 0, 0, 0) == 0  # PR_SET_CHILD_SUBREAPER
        os.waitpid(fork("parent", orphan(lambda: (need_home(), describe()))), 0)
        os.wait()

    without_local_guest()
    os.waitpid(fork("subreaper", adopt), 0)


def barred_from_the_start() -> None:
    """The deputy is still in that directory, and forks the children's deputies there."""
    without_local_guest()
    need_home()
    say(os.access(".", os.X_OK))


def busy_server() -> None:
    """Clients at home call faster than a thread accepts them."""

    def serve() -> None:
        while server.accept()[0].close() is None:
            if select.select([server], [], [], 0)[0]:
                queued.set()
            time.sleep(0.05)

    server, queued = socket.create_server(("127.0.0.1", 0), backlog=32), threading.Event()
    threading.Thread(target=serve, daemon=True).start()
    say(server.getsockname()[1])
    queued.wait()
    libc.getpriority(os.PRIO_USER, 0)  # a local guest could not make this call; os.getpriority would keep the GIL
    need_home()


def new_terminal() -> None:
    without_local_guest()
    master, slave = os.openpty()
    need_home()
    os.write(slave, b"x")
    say(os.read(master, 1))


def protection_key() -> None:
    """The key is from before the move.  A local guest lacks it, so the call must wait for a restore in place."""
    threading.Timer(2, os.chmod, [bar_restore_in_place(), 0o700]).start()
    page = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(memory := mmap.mmap(-1, 1, mmap.MAP_PRIVATE))))
    key = libc.pkey_alloc(0, 0) if WAS_PLACED else KEY
    say(libc.pkey_mprotect(page, mmap.PAGESIZE, mmap.PROT_READ, key), memory[0])
    need_home()


def interfaces() -> None:
    bar_restore_in_place()
    with socket.socket() as sock:
        listed = ctypes.create_string_buffer(4000)
        size, _ = struct.unpack("iP", fcntl.ioctl(sock, 0x8912, struct.pack("iP", 4000, ctypes.addressof(listed))))
    say([(name, socket.if_nametoindex(name)) for _, name in socket.if_nameindex()], listed.raw[:size].hex())
    say("home")


WAS_PLACED = is_away()
if sys.argv[1].startswith("tcp_"):
    STREAM = hashlib.shake_128().digest(24 << 20)
if sys.argv[1] == "tcp_to_itself":
    with socket.create_server(("127.0.0.1", 0)) as listener:
        EARLY_ENDS = socket.create_connection(listener.getsockname()), listener.accept()[0]
if sys.argv[1] == "protection_key" and not WAS_PLACED:
    KEY = libc.pkey_alloc(0, 0)
if sys.argv[1] == "locked_twice":
    EARLY = tempfile.NamedTemporaryFile()
    if not WAS_PLACED:  # it would be recalled
        fcntl.lockf(EARLY, fcntl.LOCK_EX)
if sys.argv[1] == "locks_renumbered":
    LOCKED = lock_early()
if sys.argv[1] == "shared_otherwise":
    SHARED = mmap.mmap(-1, mmap.PAGESIZE)
if sys.argv[1] == "adopted":
    libc.prctl(36, 1, 0, 0, 0)  # PR_SET_CHILD_SUBREAPER
if sys.argv[1] == "barred_from_the_start":
    bar_restore_in_place()
if sys.argv[1] == "many_descriptors":
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
if sys.argv[1] == "passed_events":
    EARLY_PAIR = socket.socketpair()
    fork("counter", count_on_request)
say("ready")
sys.stdin.readline()
globals()[sys.argv[1]]()
