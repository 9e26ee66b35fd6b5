"""Decides whether an intercepted system call needs a recall, from the table's verdict and what a filter cannot see.

Changes nothing, but accesses the guest's file system and so may block.
"""

import os
from collections.abc import Callable

from migrated.core.call_options import call_option_name
from migrated.core.inet_options import option_name
from migrated.core.ioctl_requests import request_name
from migrated.core.recall import Cause
from migrated.core.syscall_rules import INT, Recall, Rule, decide
from migrated.core.syscall_table import AFTER_VFORK, LESS_PERMITTED, PACKET_PAIR
from migrated.core.x86 import Call
from migrated.guest.recall_request import recall_request, with_file
from migrated.guest.shared_mappings import new_mapping
from migrated.jail.permission_changes import bars_return
from migrated.linux.procfs import read_memory
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.maps import read_status
from migrated.probe.relatives import in_vfork
from migrated.probe.status import foreign_tracer, read_profile
from migrated.probe.tree_ids import TreeIds
from migrated.wire.recall_messages import RecallWanted

CallTable = Callable[[int], tuple[str, Rule]]
"""Gives the name and the rule of a system call, by its number."""


def possible_recall(call: InterceptedCall, entry_for: CallTable) -> Recall | None:
    """The table's verdict if it is a recall, assuming that any process that the call names is outside the tree."""
    verdict = decide(entry_for(call.number)[1], call.words, ())
    return verdict if isinstance(verdict, Recall) else None


class RecallCauses:
    """Examines the calls of one guest.  `tree_pids` lists its processes by their PIDs on this machine."""

    def __init__(self, tree_pids: Callable[[], list[int]], entry_for: CallTable) -> None:
        self._tree_pids = tree_pids
        self._own_ids = TreeIds(tree_pids)
        self._entry_for = entry_for

    def request_for(self, call: InterceptedCall) -> RecallWanted | None:
        """The recall request for a call, or None if it may run on this host.  Raises OSError, ProcessGone."""
        name, rule = self._entry_for(call.number)
        if call.number == Call.CLONE3:
            flags = int.from_bytes(read_memory(call.tid, call.words[0], 8), "little")  # the first field of clone_args
            verdict = decide(self._entry_for(Call.CLONE)[1], [flags], ())
        else:
            verdict = decide(rule, call.words, self._own_ids)
        if not isinstance(verdict, Recall):
            return None
        if verdict == LESS_PERMITTED and not bars_return(call, name, self._tree_pids):
            return None
        status = read_status(call.tid)
        if name == "exit" and (int(status["Tgid"]) != call.tid or status["Threads"] == "1"):
            return None
        if verdict == AFTER_VFORK and not in_vfork(int(status["PPid"]), call.tid):
            return None
        if verdict == PACKET_PAIR and read_profile(call.tid).sends_no_empty_packets:
            return None
        if int(status["Tgid"]) not in self._tree_pids():
            return None  # CRIU
        tracer = foreign_tracer(call.tid, int(status["TracerPid"]))
        if tracer and int(read_status(tracer)["Tgid"]) not in self._tree_pids():
            return None  # CRIU's parasite
        match verdict.cause:
            case Cause.MAPPING:
                return new_mapping(call)
            case Cause.COMMAND:
                return recall_request(call.tid, verdict.cause, status["Name"])
            case Cause.PROGRAM_32_BIT:
                return recall_request(call.tid, verdict.cause, os.readlink(f"/proc/{call.tid}/exe"))
        return recall_request(
            call.tid,
            verdict.cause,
            with_file(verdict.action.format(call=name, argument=_argument_of(name, call)), call),
        )


def _argument_of(name: str, call: InterceptedCall) -> str:
    if name == "ioctl":
        return request_name(call.words[1] & INT)
    return call_option_name(name, call.words) or option_name(call.integer(1), call.integer(2))
