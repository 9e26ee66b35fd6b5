"""`omdiscd --evacuate`: empty this node before the machine goes down, in bounded time, and name what is left.

A client of the daemon, run by openmosix.service.  It counts guests in the run directory, so it also sees those that are
still arriving, and those of a daemon that has been stopped, for which it starts one.
"""

import contextlib
import logging
import os
import subprocess
import sys
import threading
import time

from migrated.core.errors import ProcessGone
from migrated.jail.guest_records import GuestRecord, known_guests
from migrated.jail.placed_processes import placed_guests
from migrated.probe.status import read_facts
from omdiscd.io.sd_notify import extend_timeout
from omdiscd.lifecycle import after_stop
from omprotocol import control
from omprotocol.errors import EXIT_FAILED, EXIT_OK, MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

PATIENCE_S = scaled(60.0)
"""How long the shutdown waits without a guest leaving, and then for local processes to come home."""
_SLOWEST_BYTES_PER_S, _LONGEST_COPY_S = 10e6, 600.0
_ANSWER_S = scaled(10.0)
_POLL_S, _RETRY_S = 0.25, 1.0


def evacuate(paths: Paths, patience_s: float = PATIENCE_S) -> int:
    """Send all guests home, then bring local processes home.  Blocks.  Returns the exit status: 1 if a guest stays."""
    log.info("shutdown.starting")
    shutdown = _Shutdown(paths)
    try:
        left = shutdown.wait_for_guests(patience_s)
        for guest in left:
            facts = {"pid": guest.pid, "home": guest.home, "uid": guest.uid, "command": guest.command}
            log.error("shutdown.guest_left_behind", extra=facts | {"host_pid": guest.host_pid, "why": shutdown.why})
        shutdown.bring(patience_s)
    finally:
        shutdown.close()
    return EXIT_FAILED if left else EXIT_OK


class _Shutdown:
    def __init__(self, paths: Paths) -> None:
        self._paths = paths
        self._node: int | None = None
        self._own_daemon: subprocess.Popen[bytes] | None = None
        self._is_over = threading.Event()
        self._has_tried = threading.Event()
        self.why = "its move did not end in time"

    def wait_for_guests(self, patience_s: float) -> list[GuestRecord]:
        """Wait for the guests to leave and return those that remain. The timeout restarts whenever one leaves."""
        threading.Thread(target=self._keep_expelling, name="expel", daemon=True).start()
        extend_timeout(3 * _ANSWER_S)
        self._has_tried.wait(2 * _ANSWER_S)  # no guest can arrive after the count
        fewest, deadline = sys.maxsize, 0.0
        while guests := self._guests():
            if len(guests) < fewest:
                fewest, wait_s = len(guests), patience_s + _copying_s(guests)
                deadline = time.monotonic() + wait_s
                extend_timeout(wait_s + _ANSWER_S)
                log.info("shutdown.waiting", extra={"guests": fewest, "at_most_s": round(wait_s)})
            if time.monotonic() > deadline:
                break
            time.sleep(_POLL_S)
        self._is_over.set()
        return guests

    def bring(self, patience_s: float) -> None:
        extend_timeout(patience_s + 3 * _ANSWER_S)
        try:
            self._switch_on("lstay")
            control.request("admin.bring", {}, lambda _: extend_timeout(2 * patience_s), patience_s, self._paths)
        except MosixError as error:
            if error.code != "no-daemon":
                log.warning("shutdown.not_brought_home", extra={"why": error.message})

    def close(self) -> None:
        if self._own_daemon is not None:
            self._own_daemon.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):  # systemd ends it with the unit
                self._own_daemon.wait(_ANSWER_S)

    def _guests(self) -> list[GuestRecord]:
        """The guests to expel. A process of this node that the previous release has jailed here is home."""
        guests = *known_guests(self._paths.run_dir), *placed_guests(self._paths.run_dir)
        return [guest for guest in guests if guest.home != self._node]

    def _keep_expelling(self) -> None:
        """Retry until the main thread gives up, because many reasons for a failed move are transient."""
        while not self._is_over.is_set():
            try:
                self._switch_on("block")
                control.request("guests", {}, None, _ANSWER_S, self._paths)  # this closes the standing jails at once
                self._has_tried.set()
                if self._guests():
                    control.request("admin.expel", {}, None, PATIENCE_S + _LONGEST_COPY_S, self._paths)
            except MosixError as error:
                self.why = error.message
                self._has_tried.set()
                if error.code == "no-daemon" and self._guests():
                    self._start_daemon()
            self._is_over.wait(_RETRY_S)

    def _start_daemon(self) -> None:
        if self._own_daemon is None or self._own_daemon.poll() is not None:
            log.warning("shutdown.starting_daemon")
            environment = {name: value for name, value in os.environ.items() if name != "NOTIFY_SOCKET"}
            self._own_daemon = subprocess.Popen([sys.executable, "-I", "-m", "omdiscd.main", "-n"], env=environment)

    def _switch_on(self, name: str) -> None:
        """Set a switch until the next daemon start, unless it is set already. Raises MosixError."""
        answer = control.request("admin.get", {}, None, _ANSWER_S, self._paths)
        self._node = answer["node"]
        if answer["settings"][name]:
            return
        try:
            with (self._paths.state_dir / after_stop.FILE_NAME).open("a", encoding="ascii") as file:
                file.write(f"no{name}\n")
        except OSError as error:
            log.warning("shutdown.switch_stays_on", extra={"switch": name, "why": str(error)})
        control.request("admin.set", {"name": name, "value": 1}, None, _ANSWER_S, self._paths)


def _copying_s(guests: list[GuestRecord]) -> float:
    """How long the guests' memory may take to copy over a slow network."""
    total_bytes = 0
    for guest in guests:
        with contextlib.suppress(ProcessGone):  # it is arriving, or has just left
            total_bytes += read_facts(guest.host_pid).memory_bytes
    return min(total_bytes / _SLOWEST_BYTES_PER_S, _LONGEST_COPY_S)
