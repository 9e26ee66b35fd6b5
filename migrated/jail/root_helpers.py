"""Forks the helpers that work in a jail as the host's root: one builds its file system, and one runs each dump.

CRIU gives threads their ids only in a PID namespace that belongs to its user namespace.  So if the guest has a private
uid, then init, the subreaper and CRIU's restore are in its user namespace, and have capabilities only there.  Mounting
and reading /proc/PID/map_files need more.  The supervisor therefore forks these helpers, and passes their sockets into
the jail, where they get their requests as any PreforkedHelper does.  None of them lasts while the guest runs.
"""

import contextlib
import gc
import os
import socket
import threading
from collections.abc import Callable

from migrated.criu.prefork import start_helper
from migrated.jail.rootfs import disable_imports
from migrated.linux import private_uid
from migrated.linux.fork_with_pid import fork_into
from migrated.linux.process_title import set_title
from omprotocol import linux_calls


class RootHelper:
    """One such helper, in the PID namespace of `init_pid`.  Raises OSError.

    When its request comes, it enters init's namespaces of the kinds `entered`, and calls `job`.
    """

    def __init__(self, init_pid: int, entered: int, job: Callable[[bytes, list[int]], bytes]) -> None:
        init = linux_calls.pidfd_open(init_pid)

        def fork() -> int:
            if (child := fork_into(init)) == 0:
                gc.freeze()  # a socket among the supervisor's garbage would close a descriptor of the same number
                set_title("jail")
            return child

        def work(order: bytes, fds: list[int]) -> bytes:
            private_uid.forget()
            disable_imports()
            os.setns(init, entered)
            return job(order, fds)

        self._ours, self._theirs = socket.socketpair()
        try:
            self._pid = start_helper(self._theirs, work, fork, keep_fds=[init])
        finally:
            os.close(init)

    def hand_over(self) -> socket.socket:
        """Return the socket to the helper, once.  The helper exits if it is closed without a request.

        A thread reaps the helper, or the jail could not end.  The socket reaches its end when the PID is free again.
        """
        threading.Thread(target=self._reap, name="root helper", daemon=True).start()
        return self._ours

    def dismiss(self) -> None:
        """In place of `hand_over`: end the helper, and wait for that."""
        with self._ours:
            self._ours.shutdown(socket.SHUT_RDWR)
        self._reap()

    def _reap(self) -> None:
        with self._theirs, contextlib.suppress(ChildProcessError):  # a caller that reaps all children was faster
            os.waitpid(self._pid, 0)
