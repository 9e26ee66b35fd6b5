"""How the turn is passed. Turn N belongs to player N % 2, and a player learns of its end only through the channel."""

import _multiprocessing
import atexit
import fcntl
import multiprocessing
import os
import signal
import socket
import time

_POLL_S = 0.002
_LOCKS = 4
_COUNTING, _VALUE_MAX = 1, 2**31 - 1


def _until(is_done, pause_s=_POLL_S):
    while not is_done():
        time.sleep(pause_s)


class Channel:
    """The referee calls `make`. Its result, the descriptors for each player, reaches a placed player too."""

    arguments = ()
    """Further ones for a placed player."""

    def make(self):
        return [[], []]

    def open(self, player, fds, others_pid):
        """Called once the player is away, before either player takes a turn."""

    def after_look(self, turn):
        """Called in each turn, after the look and before the change."""


class Pipe(Channel):
    def make(self):
        there, back = os.pipe(), os.pipe()
        return [[back[0], there[1]], [there[0], back[1]]]

    def open(self, player, fds, others_pid):
        self.fds = fds

    def give(self, turn):
        os.write(self.fds[-1], b"t")

    def take(self, turn):
        assert os.read(self.fds[0], 1) == b"t"


class UnixSocket(Pipe):
    def make(self):
        return [[end.detach()] for end in socket.socketpair()]


class TcpSocket(Pipe):
    def make(self):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            ends = socket.create_connection(listener.getsockname()), listener.accept()[0]
        for end in ends:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return [[end.detach()] for end in ends]


class Semaphore(Channel):
    """A placed player opens them by name, as the worker of a pool does."""

    arguments = ("from multiprocessing.spawn import spawn_main",)
    ended = None

    def make(self):
        self.ended = [_multiprocessing.SemLock(_COUNTING, 0, _VALUE_MAX, name, False) for name in self._names()]
        for name in self._names():
            atexit.register(_multiprocessing.sem_unlink, name)
        return [[], []]

    def open(self, player, fds, others_pid):
        if self.ended is None:
            self.ended = [_multiprocessing.SemLock._rebuild(0, _COUNTING, _VALUE_MAX, name) for name in self._names()]

    def _names(self):
        return [f"/{os.path.basename(os.getcwd())}-{player}" for player in range(2)]

    def give(self, turn):
        self.ended[turn % 2].release()

    def take(self, turn):
        self.ended[turn % 2].acquire()


class Value(Channel):
    def make(self):
        self.ended = multiprocessing.Value("i", -1)
        return [[], []]

    def give(self, turn):
        self.ended.value = turn

    def take(self, turn):
        _until(lambda: self.ended.value == turn)


class Signal(Channel):
    def open(self, player, fds, others_pid):
        self.others_pid = others_pid
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})

    def give(self, turn):
        os.kill(self.others_pid, signal.SIGUSR1)

    def take(self, turn):
        signal.sigwait({signal.SIGUSR1})


class FlagFile(Channel):
    def give(self, turn):
        os.close(os.open(f"ended{turn}", os.O_CREAT | os.O_WRONLY, 0o600))

    def take(self, turn):
        _until(lambda: os.path.exists(f"ended{turn}"))


class _Locks(Channel):
    """Each turn has a lock, which its player takes one turn ahead. So the other gets it only at the end of the turn."""

    pause_s = _POLL_S

    def open(self, player, fds, others_pid):
        self.fds = {}
        self.take(player)

    def give(self, turn):
        self.unlock(f"lock{turn % _LOCKS}")

    def take(self, turn):
        _until(lambda: self._tries(f"lock{turn % _LOCKS}"), self.pause_s)

    def after_look(self, turn):
        if turn:
            self.give(turn - 1)
        self.take(turn + 2)

    def _tries(self, name):
        try:
            self.lock(name)
        except (BlockingIOError, FileExistsError):
            return False
        return True


class Flock(_Locks):
    def make(self):
        for number in range(_LOCKS):
            os.close(os.open(f"lock{number}", os.O_CREAT | os.O_WRONLY, 0o600))
        return [[], []]

    def lock(self, name):
        fcntl.flock(self._fd(name), fcntl.LOCK_EX | fcntl.LOCK_NB)

    def unlock(self, name):
        os.close(self.fds.pop(name))

    def _fd(self, name):
        if name not in self.fds:
            self.fds[name] = os.open(name, os.O_RDWR)
        return self.fds[name]


class Lockf(Flock):
    pause_s = 0.02  # a placed job is recalled after 256 calls

    def lock(self, name):
        fcntl.lockf(self._fd(name), fcntl.LOCK_EX | fcntl.LOCK_NB)

    def unlock(self, name):
        fcntl.lockf(self._fd(name), fcntl.LOCK_UN)


class LockFile(_Locks):
    def lock(self, name):
        os.close(os.open(name, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))

    def unlock(self, name):
        os.unlink(name)


class Mkdir(_Locks):
    def lock(self, name):
        os.mkdir(name)

    def unlock(self, name):
        os.rmdir(name)


class Exit(Channel):
    """A player has one turn, in which it changes everything. The referee waits for its exit, and looks."""


CHANNELS = {
    "pipe": Pipe,
    "unix socket": UnixSocket,
    "TCP socket": TcpSocket,
    "semaphore": Semaphore,
    "Value": Value,
    "flock": Flock,
    "lockf": Lockf,
    "lock file": LockFile,
    "mkdir": Mkdir,
    "flag file": FlagFile,
    "signal": Signal,
    "exit": Exit,
}
