"""Home's half of a recall: decides whether the process must come home, and has the daemon bring it.

A resource kind may allow the call on the host, as for a file that no other process uses.  Otherwise the process is
brought home.  So is a process for which input has arrived that cannot be relayed.  If a recall that the job cannot do
without does not arrive in time, its user is told, and it is retried for as long as the job lives.
See docs/dev/returning-home.md.
"""

import asyncio
import contextlib
import itertools
import logging
import os
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from migrated.core.commit_states import State
from migrated.core.errors import ProcessGone
from migrated.core.processor_history import FaultSite
from migrated.core.reasons.losing import WhyLost
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.recall import ENDS_JOB, RULES, RUNS_AWAY, Cause
from migrated.core.refusals import listed
from migrated.home.recovery.notices import announce_end_on_host, announce_failed_recall, announce_taken_id
from migrated.home.state import HomeState
from migrated.linux.clock import now
from migrated.memory.node_memory import free_bytes
from migrated.probe.maps import read_threads
from migrated.wire.message_link import MessageLink
from migrated.wire.recall_messages import RecallDeclined, RecallWanted
from migrated.wire.request_socket import send_request
from migrated.wire.requests import MoveReport, RejoinRequest
from omprotocol import control
from omprotocol.errors import EXIT_TIMEOUT, MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
REQUEST_TIMEOUT_S = scaled(60.0)
RETRY_TIMEOUT_S = scaled(20.0)
"""How long a recall is retried before it counts as failed."""
OPTIONAL_RETRY_TIMEOUT_S = scaled(2.0)
_CALL_PAUSE_S: Final = 1.0
_INPUT_PAUSE_S: Final = 0.5
_SILENT_PAUSES: Final = 3
_PAUSE_SHARE, _LONGEST_PAUSE_S = 0.1, 60.0
"""The pause before the next attempt of a failed recall is this share of the time that it has lasted."""
_CALL_OUTAGES: Final = frozenset(
    {"no-daemon", "bad-answer", "timeout", "waiting", "no-processor", "busy", "journal", "link-lost"}
)
_INPUT_OUTAGES: Final = frozenset({"no-daemon", "busy", "waiting"})
_NAME_CHARACTERS: Final = 200
_ADDRESS: Final = re.compile("0x[0-9a-f]{1,16}")
_OUTCOMES: Final = {ENDS_JOB: "the job waits", RUNS_AWAY: "it goes on where it is"}
_ENDED: Final = "the process that was moved has ended"


@dataclass(frozen=True, kw_only=True)
class _Recall:
    """One reason to bring the process home, and how to retry.

    `attempt` returns its failure.  `is_over` waits for a move in progress, and says whether the reason is gone.
    `pause_s` separates the attempts, each of which stops the process.  `outages`: the codes of errors that the process
    has not caused; they restart the period of `retry_s`, and so does a slow reader of its output.
    """

    attempt: Callable[[], Awaitable[MosixError | None]]
    is_over: Callable[[], Awaitable[bool]]
    retry_s: float
    pause_s: float
    outages: frozenset[str]

    def outlasts(self, failure: MosixError) -> bool:
        """Whether the recall waits for as long as this failure repeats."""
        return failure.code in self.outages or (
            bool(self.outages) and WhyNotBack.OUTPUT_UNREAD.is_among(failure.causes)
        )


class HomeRecalls:
    """Handles the recall requests of one process tree.  The lock `moving` is held during each of its moves.

    `rejoin` restores the tree in place without the daemon, and raises MosixError.  By default it asks the home shim.
    """

    def __init__(
        self, home: HomeState, moving: asyncio.Lock, rejoin: Callable[[], Awaitable[object]] | None = None
    ) -> None:
        self._rejoin = rejoin or partial(_ask_own_shim, home)
        self._home = home
        self._moving = moving
        self._failed_at = -_CALL_PAUSE_S
        self._quiet_until = 0.0
        self._receiving = RecallWanted(Cause.SYSTEM_CALL, home.pid, name="receive a descriptor from a process at home")
        self.is_under_way = False
        self.last_wanted: RecallWanted | None = None
        """The last request for which an attempt was made."""

    async def run(self) -> None:
        """Serve until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._serve_calls(), name="recalls for calls")
            tasks.create_task(self._serve_input(), name="recalls for input")

    async def _retry(self, recall: _Recall, asked_at: float) -> str:
        """Make attempts until the recall is over or its time is up.  Returns the last obstacle, or ""."""
        deadline = asked_at + recall.retry_s
        while True:
            if self._home.state is State.DEAD:
                obstacle = _ENDED  # its orphans cannot move, but may end or close a file
            else:
                failure = await recall.attempt()
                if await recall.is_over():
                    return ""
                obstacle = "it has left again" if failure is None else listed(failure.causes) or failure.message
                if failure is not None and recall.outlasts(failure):
                    deadline = now() + recall.retry_s
            if now() >= deadline:
                return obstacle
            await asyncio.sleep(recall.pause_s)
            if await recall.is_over():
                return ""

    async def _serve_input(self) -> None:
        """Bring the process home whenever `recall_needed` is set."""
        home = self._home
        recall = _Recall(
            attempt=lambda: _ask_daemon(home, "input waited for it that cannot be relayed", home.pid, "input"),
            is_over=self._can_read_input,
            retry_s=RETRY_TIMEOUT_S,
            pause_s=_INPUT_PAUSE_S,
            outages=_INPUT_OUTAGES,
        )
        while True:
            await home.recall_needed.wait()
            is_settled = await self._can_read_input() or self._receiving in home.failed_recalls
            if not is_settled and (obstacle := await self._retry(recall, asked_at := now())):
                self._input_failed(obstacle, asked_at)

    def _input_failed(self, obstacle: str, asked_at: float) -> None:
        """Passed descriptors would block their connection for good.  The resource kinds deal with other input."""
        home = self._home
        if home.relays.has_waiting_descriptors and home.session is not None:
            self._fail(home.session.link, self._receiving, obstacle, asked_at)
        else:
            _log.warning("home.called_in_vain", extra={"pid": home.pid, "why": obstacle})
            home.relays.disable_recall()

    async def _can_read_input(self) -> bool:
        """Wait for any move in progress, and return whether the process runs at home, or is being ended."""
        home = self._home
        async with self._moving:
            home.recall_needed.clear()  # a failed attempt sets it again
        return home.state is State.HOME or home.is_given_up

    async def _serve_calls(self) -> None:
        """Answer the guest's requests one by one."""
        while True:
            link, wanted, asked_at = await self._home.recalls.get()
            try:
                needs_recall = await self._needs_recall(link, wanted)
                error = await self._recall(link, wanted, asked_at) if needs_recall else 0
            except Exception:  # an exception here would end the shim, and with it the process
                _log.exception("home.recall_broken", extra={"pid": wanted.pid})
                error = self._fail(link, wanted, "an internal error has occurred", asked_at)
            if error == ENDS_JOB:
                continue
            self._home.failed_recalls.pop(wanted, None)
            if wanted.tid and wanted.cause is not Cause.MAPPED and await self._is_current(link):
                link.post(RecallDeclined(wanted, error))

    async def _is_current(self, link: MessageLink) -> bool:
        """Wait for any move in progress, and return whether the body is still at the other end of `link`."""
        if self._moving.locked():
            async with self._moving:
                pass
        session = self._home.session
        is_alive = self._home.state is not State.HOME and not self._home.is_given_up
        return is_alive and session is not None and session.link is link

    async def _needs_recall(self, link: MessageLink, wanted: RecallWanted) -> bool:
        if not await self._is_current(link):
            return False
        if wanted.cause is Cause.INSTRUCTION:
            return bool(self._needed_features(wanted))
        if wanted.cause is Cause.MEMORY:
            return self._has_room(wanted)
        return not await self._home.may_stay_away(wanted)

    def _has_room(self, wanted: RecallWanted) -> bool:
        """The tree may have left because home had none.  Its host keeps asking, so not every refusal is logged."""
        need, free = self._home.description.usage.tree_bytes, free_bytes()
        if need >= free and now() >= self._quiet_until:
            self._quiet_until = now() + _LONGEST_PAUSE_S
            _log_failure(wanted, f"it needs {need >> 20} MB, and its home has {free >> 20} MB free")
        return need < free

    def _needed_features(self, wanted: RecallWanted) -> list[str]:
        """For a missing instruction: what the next node must have.  Empty if no processor will do."""
        session, history = self._home.session, self._home.description.processors
        is_valid = wanted.cause is Cause.INSTRUCTION and _ADDRESS.fullmatch(wanted.name)
        if not is_valid or session is None or session.destination.processor is None:
            return []
        history.note_fault(site := FaultSite(wanted.pid, int(wanted.name, 16)), session.destination.processor)
        return history.needs(site)

    async def _recall(self, link: MessageLink, wanted: RecallWanted, asked_at: float) -> int:
        """Bring the process home.  Returns 0, or what `_fail` does."""
        rule, why = RULES[wanted.cause], _text_of(wanted)
        is_last_chance = wanted.cause is Cause.ORPHANS and not self._has_root  # they cannot come home later
        retry_s = OPTIONAL_RETRY_TIMEOUT_S if rule.is_optional and not is_last_chance else RETRY_TIMEOUT_S

        async def is_over() -> bool:
            return not await self._needs_recall(link, wanted)

        async def attempt() -> MosixError | None:
            failure = await self._attempt(link, why, wanted)
            if rule.error == ENDS_JOB and await self._wait_for_taken_id(why, is_over):
                return MosixError("waiting", "one of its ids was in use at home")
            return failure

        recall = _Recall(
            attempt=attempt,
            is_over=is_over,
            retry_s=retry_s if rule.is_retried and not self._home.failed_recalls else 0.0,
            pause_s=_CALL_PAUSE_S,
            outages=frozenset() if wanted.cause is Cause.ORPHANS else _CALL_OUTAGES,  # its parent waits
        )
        obstacle = await self._retry(recall, now() if rule.error == ENDS_JOB else asked_at)
        return self._fail(link, wanted, obstacle, asked_at) if obstacle else 0

    async def _wait_for_taken_id(self, why: str, is_over: Callable[[], Awaitable[bool]]) -> bool:
        """If one of the tree's ids is taken, wait until it is free.  Returns whether the wait was announced.

        A short wait does not count: a failed attempt leaves the deputies of orphans as zombies until init reaps them.
        """
        if await is_over() or not (taken := self._taken_ids()):
            return False
        for turn in itertools.count(1):
            await asyncio.sleep(_CALL_PAUSE_S)
            if await is_over() or taken[0] not in self._taken_ids():
                break
            if turn == _SILENT_PAUSES:
                announce_taken_id(self._home, why, taken[0])
        return turn > _SILENT_PAUSES

    def _taken_ids(self) -> list[int]:
        """The tree's ids that home has given to others in spite of `id_claim` and `ids_away`."""
        home, own = self._home, set(self._home.pids)
        for pid in home.deputies:
            with contextlib.suppress(ProcessGone):
                own.update(read_threads(pid))
        return sorted(filter(home.id_claim.is_in_use, home.ids_away.unreserved - own))

    def _fail(self, link: MessageLink, wanted: RecallWanted, obstacle: str, asked_at: float) -> int:
        """The recall has not arrived in time, or still has not.  Returns the `error` of its rule."""
        home, error, why = self._home, RULES[wanted.cause].error, _text_of(wanted)
        if wanted not in home.failed_recalls:
            _log_failure(wanted, obstacle)
        home.recall_failed(wanted)
        if error == ENDS_JOB:
            problem = f"It has to come home because {why}, and cannot: {obstacle.rstrip('.')}."
            self._try_again_later(link, wanted, problem, asked_at)
        return error

    def _try_again_later(self, link: MessageLink, wanted: RecallWanted, problem: str, asked_at: float) -> None:
        """Other requests are served meanwhile: a thread that waits for its answer may be what removes the obstacle."""
        home, is_retry = self._home, wanted in self._home.failed_recalls
        if is_retry and (why := self._why_no_wait()):  # after the attempt that may have recovered it
            home.is_given_up = True
            announce_end_on_host(home, home.failed_recall, why)
            home.points.void(WhyLost.VOID_MOVE())
            link.close()
            return
        if not home.failed_recalls:
            announce_failed_recall(home, problem)
        home.failed_recalls.setdefault(wanted, problem)
        pause_s = min(max(_PAUSE_SHARE * (now() - asked_at), _CALL_PAUSE_S), _LONGEST_PAUSE_S)
        asyncio.get_running_loop().call_later(pause_s, home.recalls.put_nowait, (link, wanted, asked_at))

    def _why_no_wait(self) -> str:
        """Orphans without their root have no way home, and no PID there by which their user could end them."""
        if self._home.state is State.DEAD:
            return "only its background processes are left"
        return "a process of another user waits for it" if self._home.blocks_other_user else ""

    @property
    def _has_root(self) -> bool:
        return not self._home.originals.is_root_killed and self._home.record.ending is None

    async def _attempt(self, link: MessageLink, why: str, wanted: RecallWanted) -> MosixError | None:
        if now() < self._failed_at + _CALL_PAUSE_S:  # for another call
            return MosixError("too-soon", "an attempt has just failed")
        self.is_under_way, self.last_wanted = True, wanted
        try:
            needs = self._needed_features(wanted)
            failure, has_root = None, self._has_root
            if has_root:  # the daemon knows a tree by its root
                failure = await _ask_daemon(self._home, why, wanted.pid, wanted.cause.value, wanted.name, needs)
            if not has_root or (failure is not None and failure.code == "no-daemon"):  # it may never come back
                await self._rejoin()
                failure = None
        except MosixError as error:
            failure = error
            _log.info("home.return_failed", extra={"pid": self._home.pid, "why": error.message})  # no daemon logs it
        finally:
            self.is_under_way = False
        if await self._is_current(link):
            self._failed_at = now()
        return failure


def _text_of(wanted: RecallWanted) -> str:
    return RULES[wanted.cause].text.format(name=wanted.name[:_NAME_CHARACTERS])


def _log_failure(wanted: RecallWanted, obstacle: str) -> None:
    error = RULES[wanted.cause].error
    outcome = _OUTCOMES.get(error) or f"the call fails: {os.strerror(error)}"
    facts = {"pid": wanted.pid, "cause": _text_of(wanted), "why": obstacle, "outcome": outcome}
    _log.warning("home.recall_failed", extra=facts)


async def _ask_daemon(
    home: HomeState, why: str, caller: int, cause: str, name: str = "", needs: Sequence[str] = ()
) -> MosixError | None:
    """Have the daemon bring the process home, so that it knows of the move and its reason.  Returns the failure.

    With `needs`, the process goes to another node if home's processor lacks these features.
    """
    recall = {"why": why, "pid": caller, "cause": cause, "name": name[:_NAME_CHARACTERS]}
    order = {"pid": home.pid, "to": "home", "recall": recall, "needs": list(needs)}
    try:
        await asyncio.to_thread(control.request, "migrate", order, None, REQUEST_TIMEOUT_S, Paths(run_dir=home.run_dir))
    except MosixError as error:
        return error
    return None


async def _ask_own_shim(home: HomeState) -> None:
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            answer = await send_request(home.work_dir, RejoinRequest(), MoveReport)
    except TimeoutError:
        text = f"Process {home.pid} has not come home within {REQUEST_TIMEOUT_S:g} s; the move goes on."
        raise MosixError("timeout", text, EXIT_TIMEOUT) from None
    if answer is not None and not answer.ok:
        raise MosixError.from_wire(answer.error)
