"""A caught process as its placer sees it: waiting at first, then the deputy of a body that runs elsewhere.

`commit` makes the placer its tracer.  From then on nobody else can release it, and the kernel kills it if the placer
dies, so its program never runs both here and there.  It stays in pause(2), and its signals are passed on.
"""

import asyncio
import contextlib
import logging
import os
import resource
import signal
import struct
import time
from collections.abc import Callable
from typing import Final

from migrated.catch import waiting
from migrated.catch.describe import check_processor_use, describe, tracer_reason
from migrated.catch.description import ProgramStart
from migrated.catch.group_witness import GroupWitness
from migrated.catch.messages import STARVED_NS, Caught, FromPlacer, RanAway, RunsAtHome, WasPlaced
from migrated.catch.tracing import PtraceStop, Traced
from migrated.core.errors import ProcessGone
from migrated.core.reasons.placing import NotPlaced, StaysHome
from migrated.core.stop_state import is_superseded
from migrated.core.x86 import ALL_SIGNALS, PAGE_BYTES, Call, Registers
from migrated.linux.procfs import pending_for_process
from migrated.probe.status import read_profile
from migrated.ptrace.sandboxes import is_process_confined, origin_of
from omprotocol import linux_calls
from omprotocol.reason import Reason

log = logging.getLogger(__name__)

_FIRST_POLL_S, _LAST_POLL_S, _TRACED_POLL_S = 0.001, 0.02, 0.1
_REPLAYED_MAX: Final = 64
_PR_SET_DUMPABLE: Final = 4
_SIGINFO: Final = struct.Struct("=i124x")
_SIGNAL_CODE: Final = struct.Struct("=8xi")
_UNCONFINED_MAX: Final = 4096
_unconfined: set[tuple[int, int]] = set()
"""The origins (see `origin_of`) of processes that were found in no sandbox."""


class HeldProcess:
    """One caught process.  Call `release`, `end` or `came_home` last.  `report` sends a message to the catcher.

    The constructor raises OSError if the process has ended.
    """

    def __init__(self, caught: Caught, report: Callable[[FromPlacer], None]) -> None:
        self.pid, self.node, self.is_ordered = caught.pid, caught.node, caught.is_ordered
        self.may_fork, self.is_worker = caught.may_fork, caught.is_worker
        self.profile = read_profile(caught.pid)
        self.pidfd = linux_calls.pidfd_open(caught.pid)
        self._caught = caught
        self._report = report
        self._traced: Traced | None = None
        self._on_signal: Callable[[bytes], None] = lambda _info: None
        self._blocked = self._ignored = 0
        self.witness: GroupWitness | None = None
        """Set soon after the commit, if the job may fork.  After `detach` it is the caller's to end."""
        self.before_killed: Callable[[int], None] = lambda _witness: None
        """Gets the PID of the witness when SIGKILL is about to end this process, and with it the witness."""
        self._is_prepared = False
        self._is_stopped = False
        self._passed_on: list[int] = []

    @property
    def time_left_s(self) -> float:
        """For how long the placer may still wait for the host."""
        return max(0.0, (self._caught.deadline_ns + self._caught.extra_ns - time.monotonic_ns()) / 1e9)

    def describe(self) -> ProgramStart:
        """What the host needs to start the program.  Raises StaysHome."""
        start = describe(self.pid)
        if not self._caught.has_same_processor:
            check_processor_use(start.arguments)
        self._blocked, self._ignored = start.blocked_signals, start.ignored_signals
        return start

    async def commit(self, on_signal: Callable[[bytes], None], on_killed: Callable[[], bool | None]) -> None:
        """Make sure that the program does not run at home.  Call it after `describe`.  Raises StaysHome.

        `on_signal` gets the siginfo of each signal that is sent to the deputy, but not before this has returned.
        For `on_killed`, see `Traced.on_death`.
        """
        try:
            await self._check_own_state()
            await self._check_sandbox()
            traced = Traced(self.pid, dies_with_us=True, stops_at_exit=self.may_fork)
            self._traced = traced
            traced.on_stop = self._stopped
            # After the deadline the catcher may have released it, so check.
            is_overdue = time.monotonic_ns() > self._caught.deadline_ns
            if is_overdue and waiting.wait_state(self.pid) != (self._caught.deadline_ns, False, False):
                raise StaysHome(NotPlaced.START_SLOW())
            if self._blocked or self.may_fork:
                traced.interrupt()
        except PermissionError:
            raise StaysHome(tracer_reason(self.pid)) from None
        except ProcessGone, OSError:
            raise StaysHome(NotPlaced.START_ENDED()) from None

        def killed() -> bool | None:
            return self._finish(RanAway(self.pid, None)) and on_killed()

        def exiting() -> None:
            if self._traced is not None and self.witness is not None and self.witness.pid:
                self.before_killed(self.witness.pid)

        self._on_signal, traced.on_exit, traced.on_death = on_signal, exiting, killed
        self._report(WasPlaced(self.pid))

    async def _check_own_state(self) -> None:
        pause_s = _FIRST_POLL_S
        while time.monotonic_ns() < self._caught.deadline_ns + self._caught.extra_ns + STARVED_NS:
            if (state := waiting.wait_state(self.pid)) is None:
                linux_calls.pidfd_send_signal(self.pidfd, 0)
                await asyncio.sleep(pause_s)  # it has not had a processor yet, or has been released
                pause_s = min(2 * pause_s, _LAST_POLL_S)
            elif state.deadline_ns != self._caught.deadline_ns:
                break
            elif state.has_timer:
                raise StaysHome(NotPlaced.START_INHERITED_STATE(what="a timer"))
            elif state.has_settings:
                raise StaysHome(NotPlaced.START_INHERITED_STATE(what="a setting of prctl(2)"))
            else:
                return
        raise StaysHome(NotPlaced.START_SLOW())

    async def _check_sandbox(self) -> None:
        """`describe` has refused no_new_privs, but root can set up Landlock without it."""
        if (origin := origin_of(self.pid)) in _unconfined:
            return
        if await asyncio.to_thread(is_process_confined, self.pid):
            raise StaysHome(NotPlaced.START_CONFINED(what="Landlock"))
        if len(_unconfined) >= _UNCONFINED_MAX:
            _unconfined.clear()
        if origin is not None:
            _unconfined.add(origin)
        await self._check_own_state()  # until it pauses again

    def _stopped(self, stop: PtraceStop) -> None:
        traced = self._traced
        assert traced is not None
        if not self._is_prepared:
            self._prepare(traced)
        if stop.stopped_by:
            if not self._is_stopped:  # since before the commit
                self._pass_on(_SIGINFO.pack(stop.stopped_by))
            self._is_stopped = True
            traced.keep_stopped()
        else:
            traced.resume(self._take_signal(traced, stop.arriving) if stop.arriving else 0)

    def _prepare(self, traced: Traced) -> None:
        """Have it fork its witness, and unblock all signals, as the body may."""
        self._is_prepared = True
        if self.may_fork:
            traced.set_mask(ALL_SIGNALS)
            traced.set_registers(waiting.starting_witness(traced.registers(), self.pid))
            self.witness = GroupWitness(self.pid)
        else:
            traced.set_mask(0)

    def _take_signal(self, traced: Traced, signo: int) -> int:
        """Pass on the arriving signal.  Returns the signal to deliver here: only SIGSTOP, which no body can catch."""
        info = traced.siginfo()
        if signo == signal.SIGCHLD and _SIGNAL_CODE.unpack_from(info)[0] > 0:
            return 0  # the witness has stopped or continued
        self._pass_on(info)
        if signo in (signal.SIGSTOP, signal.SIGCONT):
            self._is_stopped = signo == signal.SIGSTOP
        return signo if signo == signal.SIGSTOP else 0

    def _pass_on(self, info: bytes) -> None:
        if len(self._passed_on) < _REPLAYED_MAX:
            self._passed_on.append(_SIGINFO.unpack_from(info)[0])
        self._on_signal(info)

    async def release(self, reason: Reason) -> None:
        """Run the program at home.  After `commit`, only if the host has said that it never started it."""
        try:
            if self._traced is not None:
                await self._put_back(self._traced)
            elif self.pidfd >= 0:
                while not await waiting.release_waiting(self.pid, self._caught.deadline_ns):
                    await asyncio.sleep(_TRACED_POLL_S)  # a debugger has it, or the catcher is releasing it
        except ProcessGone:
            pass
        except OSError as error:
            log.error("process %d could not be released, and may still wait for its start: %s", self.pid, error)
        self._finish(RunsAtHome(self.pid, reason.to_wire()))

    async def _put_back(self, traced: Traced) -> None:
        stop = await self._halt(traced)
        if waiting.is_waiting(registers := traced.registers(), self._caught.deadline_ns):
            traced.set_mask(ALL_SIGNALS)
            await self._end_witness(traced, registers)
            waiting.put_back(traced, registers)
            traced.set_mask(self._blocked)
        newer = pending_for_process(self.pid)
        for signo in filter(None, (*self._passed_on, stop.arriving)):  # no body has got them
            if not is_superseded(signo, newer):
                self._send(signo)
        traced.detach()

    async def _end_witness(self, traced: Traced, registers: Registers) -> None:
        if self.witness is not None:
            self.witness.kill()
            await self._call(traced, registers, Call.WAIT4, *waiting.REAP_ANY)

    async def end(self, wait_status: int, cpu_s: float, core_dir: str = "") -> None:
        """End the deputy as the body has ended.  `cpu_s`: what the body and its children have used.

        `core_dir`: see `migrated.deputy.core_dump`; the deputy has not yet written there when this returns.
        """
        traced, signo = self._traced, wait_status & 0x7F
        try:
            if traced is not None and signo != signal.SIGKILL:
                await self._exit(traced, signo, wait_status >> 8 & 0xFF, core_dir)
            else:
                self._send(signal.SIGKILL)
        except ProcessGone:
            pass
        except OSError as error:
            log.error(
                "the deputy of process %d cannot show status %#x, and is killed: %s", self.pid, wait_status, error
            )
            self._send(signal.SIGKILL)
        self._finish(RanAway(self.pid, cpu_s))

    async def _exit(self, traced: Traced, signo: int, code: int, core_dir: str) -> None:
        if self._is_stopped:
            self._send(signal.SIGCONT)
        await self._halt(traced)
        registers = traced.registers()
        traced.set_mask(ALL_SIGNALS)
        if not signo:
            if self.witness is not None:
                self.witness.kill()
            traced.set_registers(waiting.exiting(registers, code))
            traced.detach()
            return
        await self._end_witness(traced, registers)
        if self._ignores(signo):
            default = waiting.write_below_stack(self.pid, registers, bytes(32))
            await self._call(traced, registers, Call.RT_SIGACTION, signo, default, 0, 8)
        if core_dir:
            with contextlib.suppress(PermissionError):
                resource.prlimit(self.pid, resource.RLIMIT_CORE, (PAGE_BYTES, PAGE_BYTES))
            path = waiting.write_below_stack(self.pid, registers, os.fsencode(core_dir) + b"\0")
            core_dir = "" if await self._call(traced, registers, Call.CHDIR, path) else core_dir
        await self._call(traced, registers, Call.PRCTL, _PR_SET_DUMPABLE, bool(core_dir))
        traced.set_registers(waiting.calling(registers, Call.EXIT_GROUP, 128 + signo))
        traced.set_mask(ALL_SIGNALS & ~(1 << signo - 1))
        self._send(signo)
        traced.detach()

    async def _call(self, traced: Traced, registers: Registers, number: Call, *arguments: int) -> int:
        traced.set_registers(waiting.calling(registers, number, *arguments))
        for _entry_and_exit in range(2):
            while not (await traced.step()).is_call:
                pass
        return traced.registers().rax

    async def detach(self) -> None:
        """Stop tracing the deputy, so that `make_deputy` can take it.  Raises ProcessGone.

        It stays in pause(2) with all signals blocked, and nobody can release it.  The job still counts on its host.
        """
        if (traced := self._traced) is None:
            raise ProcessGone(self.pid)
        stop = await self._halt(traced)
        traced.set_registers(waiting.calling(traced.registers()))
        traced.set_mask(ALL_SIGNALS)
        if self.witness is not None and not self.witness.pid:
            self.witness = None  # it will never be forked now, and the deputy's next child is another
        # Queued again, a stop signal would discard a SIGCONT that has come since.
        traced.detach(self._take_signal(traced, stop.arriving) if stop.arriving else 0)

    def came_home(self, reason: Reason) -> None:
        """After `detach`: the job runs at home again.  `reason`: why it was recalled; NO_REASON if on request."""
        self._finish(RunsAtHome(self.pid, reason.to_wire(), has_run_away=True))

    def _halt(self, traced: Traced) -> asyncio.Future[PtraceStop]:
        self._traced, traced.on_death = None, lambda: None
        traced.on_stop = lambda _stop: None
        return traced.stop()

    def _ignores(self, signo: int) -> bool:
        return bool(self._ignored >> signo - 1 & 1)

    def _send(self, signo: int) -> None:
        if self.pidfd >= 0:
            with contextlib.suppress(ProcessLookupError):
                linux_calls.pidfd_send_signal(self.pidfd, signo)

    def _finish(self, outcome: FromPlacer) -> bool:
        """Report the outcome, unless one has been reported."""
        if self.pidfd < 0:
            return False
        os.close(self.pidfd)
        self.pidfd, self._traced = -1, None
        self._report(outcome)
        return True
