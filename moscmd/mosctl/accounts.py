"""`mosctl accounts`, also the last step of `mosctl join`: lets accounts with one uid take each other's jobs."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Any, Final

from moscmd.command import print_json, printable
from moscmd.mosctl.question import agrees, is_on_terminal
from moscmd.setpe_daemon import STARTING_S
from omprotocol.control import request
from omprotocol.errors import EXIT_NO_DAEMON, EXIT_OK, EXIT_REFUSED, EXIT_TIMEOUT, MosixError
from omprotocol.timeouts import scaled

OPTION: Final = "--accept-other-accounts"
_MEETING_S: Final = scaled(4.0)
"""How long a new member may take to hear of all others."""
_LOOK_S: Final = 0.2
_PERMITS: Final = """\
A job keeps its uid on another node, so these accounts run no jobs on each other's machines unless you accept this:
each can signal and kill the other's jobs on its machine, read and change their memory, and through such a job
read and change all of the other's files. The names are added to accept_other_accounts on the nodes of both.
The safe way is to give each person one uid on all nodes instead; see docs/admin/office.md."""
Accounts = dict[str, Any]
"""The result of `cluster.accounts`."""


def accounts(*, accepts: bool, as_json: bool) -> int:
    """Run the command.  Raises MosixError."""
    found = settle(accepts=accepts, as_json=as_json)
    if as_json:
        print_json("accounts", found)
    elif not found["shared"] and not found["unasked"]:
        print("No account of this node has the uid of another account on another node.")
    return EXIT_REFUSED if found["unasked"] or refused(found) else EXIT_OK


def settle(*, accepts: bool, as_json: bool) -> Accounts:
    """Name the shared uids, and accept them if `accepts` or the user at a terminal says so.  Raises MosixError."""

    def say(text: str) -> None:
        print(text, file=sys.stderr if as_json else sys.stdout, flush=True)

    found = _look(lambda now: not now["unasked"], _MEETING_S)
    for one in found["shared"]:
        state = "accepted" if one["is_accepted"] else ": ".join(filter(None, ("not accepted", one["obstacle"])))
        say(printable(f"uid {one['uid']} is {one['name']} here and {one['other']} on node {one['node']} ({state})."))
    for node in found["unasked"]:
        say(f"Node {node} has not named its accounts: it is silent. Ask 'mosctl doctor'.")
    if not (wanted := [_key(one) for one in refused(found) if not one["obstacle"]]):
        return found
    say(_PERMITS)
    if not accepts and (as_json or not (is_on_terminal() and sys.stdout.isatty() and agrees("Accept?"))):
        say(f"Not accepted. To accept it later, run 'mosctl accounts {OPTION}' as root.")
        return found

    def is_settled(now: Accounts) -> bool:
        done = [_key(one) for one in now["shared"] if one["is_accepted"]]
        return all(one in done for one in wanted)

    request("cluster.accounts", {"accept": wanted}, timeout_s=STARTING_S)
    if not is_settled(found := _look(is_settled, STARTING_S)):
        message = "The names are stored, but not every daemon has started anew. 'mosctl accounts' shows the state."
        raise MosixError("not-started", message, EXIT_TIMEOUT)
    say("Accepted in both directions.")
    return found


def refused(found: Accounts) -> list[dict[str, Any]]:
    """The shared uids that one of the two nodes does not accept."""
    return [one for one in found["shared"] if not one["is_accepted"]]


def _key(shared: dict[str, Any]) -> dict[str, Any]:
    return {name: shared[name] for name in ("uid", "name", "node", "other")}


def _look(is_final: Callable[[Accounts], bool], timeout_s: float) -> Accounts:
    """The first answer that is final, or the last one.  The daemon may restart meanwhile."""
    deadline = time.monotonic() + timeout_s
    while True:
        is_last = time.monotonic() > deadline
        try:
            if is_final(found := request("cluster.accounts", timeout_s=STARTING_S)) or is_last:
                return found
        except MosixError as error:
            if is_last or (error.exit_status != EXIT_NO_DAEMON and error.code != "bad-answer"):
                raise
        time.sleep(_LOOK_S)
