"""CRIU's page server, fed from a connected socket.

The receiving end of a streamed dump: writes pages-*.img and pagemap-*.img into the images directory (a
tmpfs) while the other images arrive separately. libcriu has no call for it, so the binary is run. It
exits when the dump is complete, and with an error when the stream ends early.
"""

import os
import subprocess

from migrated.criu.error import failure, log_tail
from migrated.criu.locate import CriuInstallation, find_criu

_LOG_FILE = "page-server.log"


class RunningPageServer:
    """A running page server."""

    def __init__(self, images_dir: str, process: subprocess.Popen[bytes]) -> None:
        self.images_dir = images_dir
        self._process = process

    @property
    def pid(self) -> int:
        """The page server's PID, from which the caller can open a pidfd."""
        return self._process.pid

    def wait(self, timeout_s: float) -> None:
        """Wait until all pages are in the images directory, else raise CriuError.  A timeout kills the server."""
        try:
            status = self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self.stop()
            status = -1
        if status != 0:
            tail = log_tail(os.path.join(self.images_dir, _LOG_FILE))
            raise failure("receive the memory of a process", "page-server", status, 0, tail)

    def stop(self) -> None:
        """Kill the page server, which harms no user's process.  Idempotent."""
        if self._process.poll() is None:
            self._process.kill()
            self._process.wait()


def start_page_server(images_dir: str, stream_fd: int, place: CriuInstallation | None = None) -> RunningPageServer:
    """Start a page server on `stream_fd`, a connected AF_UNIX stream socket, which the caller closes afterwards."""
    place = place or find_criu()
    argv = place.command("page-server", "--ps-socket", str(stream_fd), "-D", images_dir, "-o", _LOG_FILE, "-v2")
    process = subprocess.Popen(
        argv,
        env=place.environment(),
        pass_fds=(stream_fd,),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    return RunningPageServer(images_dir, process)
