"""A handle on a program that runs in a virtual node.

Similar to subprocess.Popen, but the program can migrate: its parent is the node's PID 1, and its standard descriptors
are pipes or were opened inside the node. Dropping the object leaves the program running.
"""

import array
import contextlib
import json
import os
import select
import signal
import socket
import struct
import time
from pathlib import Path
from subprocess import CompletedProcess, TimeoutExpired
from typing import IO, Any

from omlab.init import REQUEST_BYTES_MAX

PIPE = "pipe"
NULL = "/dev/null"
TERMINAL = "terminal"
_READ_BYTES = 1 << 16
_EXEC_MS = 5000


class NodeProcess:
    """Start `argv` in the node whose init listens on `request_socket`.

    stdin, stdout and stderr are PIPE, TERMINAL or a path inside the node (default NULL; output is appended).
    `stderr="stdout"` sends it to the same place as standard output. If any is TERMINAL, a pseudo-terminal of
    `terminal_size` (rows, columns) is created in the node, and `terminal` is its master. With `tied`, the program gets
    SIGHUP when this object is closed or its owner exits. With `is_login`, it gets a login uid, as from pam_loginuid.

    `pid` is the PID inside the node, `host_pid` the PID outside. The constructor blocks until the exec. It raises
    OSError if the node is gone or cannot start the program.
    """

    stdin: IO[bytes] | None = None
    stdout: IO[bytes] | None = None
    stderr: IO[bytes] | None = None

    def __init__(
        self,
        request_socket: Path,
        argv: list[str],
        *,
        user: str | None = None,
        directory: str | None = None,
        environment: dict[str, str] | None = None,
        stdin: str = NULL,
        stdout: str = NULL,
        stderr: str = NULL,
        terminal_size: tuple[int, int] = (24, 80),
        tied: bool = False,
        is_login: bool = False,
    ) -> None:
        self.argv = argv
        self.returncode: int | None = None
        self.terminal: int | None = None
        exec_read, exec_write = os.pipe2(os.O_CLOEXEC)
        passed = [exec_write]
        places = []
        for name, place in (("stdin", stdin), ("stdout", stdout), ("stderr", stderr)):
            if place == PIPE:
                read_end, write_end = os.pipe2(os.O_CLOEXEC)
                mine, theirs = (write_end, read_end) if name == "stdin" else (read_end, write_end)
                setattr(self, name, os.fdopen(mine, "wb" if name == "stdin" else "rb", buffering=0))
                passed.append(theirs)
                places.append("passed")
            elif name == "stderr" and place == "stdout" and stdout == PIPE:
                passed.append(os.dup(passed[-1]))
                places.append("passed")
            else:
                places.append(stdout if place == "stdout" else place)
        request: dict[str, Any] = {
            "argv": argv,
            "user": user,
            "directory": directory,
            "environment": environment or {},
            "stdio": places,
            "tied": tied,
            "is_login": is_login,
            "terminal": terminal_size if TERMINAL in places else None,
        }
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            self._socket.connect(str(request_socket))
            socket.send_fds(self._socket, [json.dumps(request).encode()], passed)
            while passed:
                os.close(passed.pop())
            self.pid, self.host_pid = self._started()
            # End of file: exec(2) has closed the program's copy.
            os.read(exec_read, 1)
            self._await_arguments()
        except OSError:
            self.close()
            raise
        finally:
            for descriptor in [exec_read, *passed]:
                os.close(descriptor)

    def _started(self) -> tuple[int, int]:
        room = socket.CMSG_SPACE(12) + socket.CMSG_SPACE(4)
        data, ancillary, _, _ = self._socket.recvmsg(REQUEST_BYTES_MAX, room, socket.MSG_CMSG_CLOEXEC)
        host_pid = 0
        for level, kind, content in ancillary:
            if level == socket.SOL_SOCKET and kind == socket.SCM_CREDENTIALS:
                host_pid = struct.unpack("3i", content[:12])[0]
            elif level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
                self.terminal = array.array("i", content[:4])[0]
        answer = json.loads(data) if data else {"error": "the node has gone"}
        if "pid" not in answer:
            raise OSError(f"cannot start {self.argv[0]}: {answer['error']}")
        return int(answer["pid"]), host_pid

    def _await_arguments(self) -> None:
        """exec(2) closes descriptors before it sets up the arguments. Until then /proc shows an empty command line."""
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
            for _ in range(_EXEC_MS):
                if Path(f"/proc/{self.host_pid}/cmdline").read_bytes() or select.select([self], [], [], 0.001)[0]:
                    return

    def fileno(self) -> int:
        """Return a descriptor that becomes readable when the program has exited."""
        return self._socket.fileno()

    def poll(self) -> int | None:
        """Exit status (negative: signal), None while it runs. Never blocks."""
        if self.returncode is None and select.select([self._socket], [], [], 0)[0]:
            self._read_status()
        return self.returncode

    def wait(self, timeout_s: float = 60.0) -> int:
        """Exit status (negative: signal). Blocks; raises TimeoutExpired."""
        if self.returncode is None:
            if not select.select([self._socket], [], [], max(timeout_s, 0))[0]:
                raise TimeoutExpired(self.argv, timeout_s)
            self._read_status()
        assert self.returncode is not None
        return self.returncode

    def _read_status(self) -> None:
        try:
            data = self._socket.recv(4096)
        except OSError:
            data = b""
        # End of file: the node was taken down, which killed all its processes.
        self.returncode = json.loads(data)["status"] if data else -signal.SIGKILL
        self._socket.close()

    def communicate(self, data: bytes = b"", timeout_s: float = 60.0) -> tuple[bytes, bytes]:
        """Write `data` to stdin, read stdout and stderr to end of file, and wait for the exit.

        Raises TimeoutExpired.
        """
        end = time.monotonic() + timeout_s
        outputs = {stream: bytearray() for stream in (self.stdout, self.stderr) if stream is not None}
        readers: list[IO[bytes]] = list(outputs)
        if self.stdin is not None and not data:
            self.stdin.close()
        writers = [self.stdin] if self.stdin is not None and data else []
        for stream in writers:
            os.set_blocking(stream.fileno(), False)
        while readers or writers:
            ready, writable, _ = select.select(readers, writers, [], max(end - time.monotonic(), 0))
            if not ready and not writable:
                raise TimeoutExpired(self.argv, timeout_s, b"".join(bytes(part) for part in outputs.values()))
            for stream in ready:
                part = os.read(stream.fileno(), _READ_BYTES)
                outputs[stream] += part
                if not part:
                    readers.remove(stream)
            for stream in writable:
                try:
                    data = data[os.write(stream.fileno(), data[:_READ_BYTES]) :]
                except BrokenPipeError:
                    data = b""
                if not data:
                    writers.remove(stream)
                    stream.close()
        self.wait(end - time.monotonic())
        first, second = (bytes(outputs[s]) if s is not None else b"" for s in (self.stdout, self.stderr))
        return first, second

    def send_signal(self, number: int) -> None:
        """Send a signal to the program; nothing happens when it has ended."""
        if self.poll() is None:
            try:
                os.kill(self.host_pid, number)
            except ProcessLookupError:
                pass

    def kill(self) -> None:
        """Send SIGKILL to the program."""
        self.send_signal(signal.SIGKILL)

    def close(self) -> None:
        """Close our ends of the program's pipes and terminal. The program keeps running unless it is `tied`."""
        for stream in (self.stdin, self.stdout, self.stderr):
            if stream is not None:
                stream.close()
        if self.terminal is not None:
            os.close(self.terminal)
            self.terminal = None
        self._socket.close()

    def __enter__(self) -> NodeProcess:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        if self.returncode is None:
            self.wait()
        self.close()

    def completed(self, stdout: bytes, stderr: bytes) -> CompletedProcess[str]:
        """Return a CompletedProcess for the exited program, with its output decoded as text."""
        assert self.returncode is not None
        texts = (part.decode(errors="replace") for part in (stdout, stderr))
        return CompletedProcess(self.argv, self.returncode, *texts)
