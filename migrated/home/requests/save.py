"""Carries out a request to save a tree that is at home: sends it to its user's writer, and then stops or ends it."""

import asyncio
import contextlib
import os
import signal
import socket
from typing import Final

from migrated.checkpoint.callers import checked_caller
from migrated.checkpoint.file.frames import FrameWriter
from migrated.checkpoint.saving.bound_sockets import reset_connections_at_close
from migrated.checkpoint.saving.capture import CapturedTree
from migrated.checkpoint.saving.handshake import DONE, STORED
from migrated.checkpoint.saving.hidden_end import hide_end, is_shutting_down
from migrated.checkpoint.saving.obstacles import SavableTree, Unsavable
from migrated.checkpoint.saving.pages import PageSender
from migrated.core.commit_states import State
from migrated.core.errors import ProcessGone
from migrated.core.refusals import listed
from migrated.home.freeze import freeze_settled, temporary_freezer
from migrated.home.precopy import begin_tracking
from migrated.home.state import HomeState
from migrated.linux.credentials import Credentials
from migrated.memory.layout import inspect_memory
from migrated.probe.status import descendants, read_facts, state_of
from migrated.probe.thread_activity import until_asleep
from migrated.ptrace.freezer import Freezer
from migrated.resources.interface.errors import CannotMove
from migrated.wire.memory_messages import RoundsStatus
from migrated.wire.requests import MoveReport, SaveRequest
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.timeouts import scaled

_ATTEMPTS, _PAUSE_S = 10, 0.05
"""Many obstacles are brief, and a survey of a running tree may see one that never existed."""
_STALL_S: Final = scaled(120.0)
_STORING_S: Final = scaled(3600.0)
"""How long the writer may take to read the job's files, and to make the checkpoint durable."""
_DYING_S: Final = scaled(600.0)
"""A killed job leaves its freezer only when it has freed its memory."""
_SO_SNDBUFFORCE, _BUFFER_BYTES = 32, 8 << 20
"""On a busy node each turn between the shim and the writer costs a wait for the processor."""
_GONE: Final = ProcessGone, FileNotFoundError, ProcessLookupError
_SIGNALS: Final = {"stop": signal.SIGSTOP, "exit": signal.SIGKILL}


async def save_tree(home: HomeState, request: SaveRequest) -> MoveReport:
    """Raises MosixError; the tree then runs on."""
    if home.state is not State.LOCAL:
        raise MosixError("busy", f"Process {home.pid} was not saved: it has just left home. Try again.", 255)
    caller = request.caller
    try:
        with checked_caller(caller) as line:
            user = Credentials(caller.uid, caller.gid, read_facts(caller.pid).groups)
        with line, contextlib.closing((pages := PageSender(line, user)).precopy):
            with contextlib.suppress(PermissionError):
                line.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, _BUFFER_BYTES)
            line.settimeout(_STALL_S)
            if request.then == "run":
                await _send_rounds(home, request, user, pages)
            for _ in range(_ATTEMPTS - 1):
                with contextlib.suppress(_NotYet):
                    return await _attempt(home, request, user, line, pages)
                await asyncio.sleep(_PAUSE_S)
            return await _attempt(home, request, user, line, pages)
    except (_NotYet, OSError) as error:
        if state_of(home.pid) in "ZX":
            raise MosixError("ended", f"Process {home.pid} has ended before it was saved.", EXIT_NOT_FOUND) from None
        raise MosixError("not-saved", f"Process {home.pid} was not saved, and runs on: {error}.", 255) from None


class _NotYet(Exception):
    """An attempt has failed before it sent a frame."""


async def _send_rounds(home: HomeState, request: SaveRequest, user: Credentials, pages: PageSender) -> None:
    """Does nothing for a small tree, or one that has an obstacle at present."""

    async def ignore(_status: RoundsStatus) -> None:
        return

    try:
        layout = inspect_memory({pid: pid for pid in (home.pid, *descendants(home.pid))})
        if layout.why_not:
            return
        _examine(home, request, user)
        await begin_tracking(home, layout, pages.precopy)
    except MosixError, FileNotFoundError, ProcessLookupError:
        return
    finally:
        _settle(home)
    await pages.precopy.run(pages, ignore)
    await home.at("home-saved-early")


async def _attempt(
    home: HomeState, request: SaveRequest, user: Credentials, line: socket.socket, pages: PageSender
) -> MoveReport:
    async with contextlib.AsyncExitStack() as held:
        held.callback(_settle, home)
        try:
            with contextlib.suppress(*_GONE):  # short-lived children may end during every survey of a running tree
                _examine(home, request, user)
            freezer = await held.enter_async_context(temporary_freezer(home))
            tree, captured = await _capture(home, request, user, freezer)
        except CannotMove as error:
            raise _NotYet(listed(error.reasons)) from None
        except (Unsavable, *_GONE) as error:
            raise _NotYet(str(error).rstrip(".")) from None
        held.callback(captured.close)
        await home.at("home-saving")
        await asyncio.to_thread(_send, captured, request, line, pages)
        await home.at("home-saved")
        if request.then == "exit" and is_shutting_down(home.run_dir):
            await asyncio.to_thread(hide_end, home.pid, home.run_dir)
        if request.then == "exit":
            reset_connections_at_close(tree.pids)
        for pid in tree.pids if request.then in _SIGNALS else ():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, _SIGNALS[request.then])
        if request.then == "exit":
            freezer.release(_DYING_S)  # or the end of the context would wait for dying threads, to resume their calls
    with contextlib.suppress(BrokenPipeError):  # the writer of a job that runs on does not wait for it
        line.sendall(DONE)
    return MoveReport(home.pid, home.spec.node, home.spec.node)


def _examine(home: HomeState, request: SaveRequest, user: Credentials) -> SavableTree:
    tree = SavableTree(home.pid, user)
    if request.caller.pid in tree.pids:
        raise Unsavable("this command is a part of it")
    if request.then == "exit" and tree.reads_stream:
        raise Unsavable("it reads a pipe or socket from outside, whose data its end would lose")
    return tree


async def _capture(
    home: HomeState, request: SaveRequest, user: Credentials, freezer: Freezer
) -> tuple[SavableTree, CapturedTree]:
    waits = home.record.waits = await freeze_settled(home.pid, freezer, home.tree_locks)
    home.record.freezer = freezer.to_json()
    home.step(State.FROZEN)
    until_asleep(freezer.tree)
    tree = _examine(home, request, user)
    return tree, CapturedTree(tree, freezer, waits, user, with_cpu_time=home.carries_cpu_time)


def _send(captured: CapturedTree, request: SaveRequest, line: socket.socket, pages: PageSender) -> None:
    pages.end_rounds(captured.states, has_rounds=request.then == "run")
    captured.send(FrameWriter(line.sendall), None if request.then == "check" else pages)
    line.settimeout(_STORING_S)
    if line.recv(1) != STORED:
        raise ConnectionAbortedError("the command has given up")


def _settle(home: HomeState) -> None:
    home.tree_locks.close()
    if home.state is not State.LOCAL:
        home.settle(State.LOCAL)
