"""`mosctl invite` and `mosctl join`: add a machine to the cluster.

The daemons perform the exchange (`omdiscd/joining`). This module starts the local daemon if necessary, waits until
the new node sees the inviting node, and runs the doctor's checks between the two.
"""

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from moscmd.command import print_json, printable
from moscmd.mosctl.doctor_trials import ANSWER_S
from moscmd.mosctl.firewall import PORT_CHECKS, firewall_advice
from moscmd.mosctl.leave import require_consent, what_was_left
from moscmd.mosctl.question import is_on_terminal
from moscmd.mosctl.restarted_daemon import restarted_status
from moscmd.mosctl.same_people import offer_same_people
from moscmd.setpe_daemon import STARTING_S, is_running, start_daemon
from omprotocol import cluster_key
from omprotocol.control import request
from omprotocol.durations import in_seconds
from omprotocol.errors import EXIT_OK, EXIT_REFUSED, EXIT_TIMEOUT, EXIT_USAGE, MosixError
from omprotocol.join_token import JoinToken
from omprotocol.paths import Paths
from omprotocol.routes import route_to
from omprotocol.timeouts import scaled

DEFAULT_VALIDITY = "15m"
MEETING_S = scaled(8.0)
"""How long the restarted daemon may take to see the inviting node."""
LOOK_S = 0.1
_SETTLING_S = scaled(3.0)
"""How long the inviting node may take to count the new node as up, which its checks need."""


def invite(validity: str, as_json: bool) -> int:
    """Print the `mosctl join` command to run on a new machine. Raises MosixError."""
    if (seconds := in_seconds(validity)) == validity:
        raise MosixError("usage", f"'{validity[:40]}' is not a duration such as 90s, 15m or 2h.", EXIT_USAGE)
    answer = request("cluster.invite", {"valid_s": int(seconds)})
    if as_json:
        print_json("invite", answer)
        return EXIT_OK
    if sys.stdout.isatty():
        sys.stderr.write(f"Run this as root on the new machine. It works once, within {validity}; keep it secret.\n")
    print(f"mosctl join {answer['token']}")
    return EXIT_OK


def join(words: list[str], as_json: bool, *, are_same_people: bool = False) -> int:
    """Join this machine to a cluster. Raises MosixError.

    `words` is the token, the whole line printed by `invite`, or "-" to read either from standard input.
    `are_same_people`: see `offer_same_people`.
    """
    line = sys.stdin.readline(1024) if words == ["-"] else " ".join(words)
    token = JoinToken.parse(line.strip().removeprefix("mosctl join").strip())
    if os.geteuid() != 0:
        raise MosixError("permission", "Permission denied: only root may invite and join.", EXIT_REFUSED)
    if words == ["-"] and sys.stderr.isatty() and not sys.stdin.isatty():
        with contextlib.suppress(OSError):  # without a controlling terminal, nobody is asked
            sys.stdin = open("/dev/tty")  # noqa: SIM115
    print(
        "In a cluster, root on each node can act as root on all.",
        file=sys.stderr if as_json else sys.stdout,
        flush=True,
    )
    joined = _exchange_token(token, may_ask=is_on_terminal() and not as_json)
    if joined.get("left"):
        print(what_was_left(joined), file=sys.stderr if as_json else sys.stdout, flush=True)
    changed: list[str] = joined["changed"]
    status, sees_inviter = _wait_for_inviter(joined["inviter"], joined["boot_id"])
    seeded = [] if sees_inviter else request("cluster.seed", {"address": token.address})["changed"]
    if seeded:
        changed += [path for path in seeded if path not in changed]
        status, sees_inviter = _wait_for_inviter(joined["inviter"], status["boot_id"])
    if not sees_inviter:
        message = (
            f"This machine has the cluster key now, but does not hear {token.address}: probably a firewall drops UDP. "
            "'mosctl doctor' says which port to open; no new token is needed."
        )
        print(*firewall_advice(), sep="\n", file=sys.stderr)
        raise MosixError("not-heard", message, EXIT_TIMEOUT)
    failed = _failed_checks(joined["inviter"])
    if as_json:
        facts = {name: status[name] for name in ("node", "address", "key_fingerprint")}
        facts["refused_users"] = _refusals_by(joined["inviter"])
        facts |= {"inviter": joined["inviter"], "changed": changed, "left": joined.get("left", []), "failed": failed}
        facts["same_people"] = offer_same_people(is_wanted=are_same_people, as_json=True)
        print_json("join", facts)
        return EXIT_OK
    if seeded:
        print(f"Multicast does not arrive here, so {token.address} was added to [network] seeds.")
    if changed:
        print(f"Wrote {', '.join(changed)}.")
    print(f"This machine is node {status['node']} of the cluster. 'mosctl doctor' checks that processes can move.")
    for one in failed:
        print(printable(f"The check '{one['check']}' of {one['subject']} has failed: {one['text']}."))
    if any(one["check"] in PORT_CHECKS for one in failed):
        print(*firewall_advice(), sep="\n")
    for why in _refusals_by(joined["inviter"]):
        print(f"Node {joined['inviter']} will refuse the jobs of one user: {printable(why)}.")
    if request("admin.get")["settings"]["stopped"]:
        print("openMosix is stopped here, so it takes no part until you run 'mosctl start'.")
    offer_same_people(is_wanted=are_same_people, as_json=False)
    return EXIT_OK


def _exchange_token(token: JoinToken, *, may_ask: bool) -> dict[str, Any]:
    """The result of `cluster.join`.  With `may_ask`, other members are left only if the user agrees."""
    args = {"token": token.text(), "keep_interface": not is_running() and _start_daemon(token)}
    try:
        return request("cluster.join", args | {"keep_members": may_ask}, timeout_s=STARTING_S)
    except MosixError as error:
        if error.code == "no-invitation":
            print(*firewall_advice(), sep="\n", file=sys.stderr)
        if error.code != "has-members":
            raise
        require_consent(error.message)
    return request("cluster.join", args, timeout_s=STARTING_S)


def _failed_checks(inviter: int) -> list[dict[str, str]]:
    """The doctor's failed checks of this machine, and of both directions between it and the inviting node."""
    deadline = time.monotonic() + _SETTLING_S
    while True:
        findings = request("doctor", {"node": inviter}, timeout_s=ANSWER_S)["findings"]
        failed = [one for one in findings if one["state"] == "failed"]
        if time.monotonic() > deadline or not any(one["check"] in PORT_CHECKS for one in failed):
            return failed
        time.sleep(LOOK_S)


def _refusals_by(node: int) -> list[str]:
    """For each account of this machine that `node` refuses, why and what to do."""
    rows = request("node.details")["nodes"]
    return [why for row in rows if row["node"] == node for why in row.get("refused_users", [])]


def _start_daemon(token: JoinToken) -> bool:
    """Start omdiscd through systemd if possible, otherwise directly with -i. Returns True if started directly."""
    paths = Paths.from_environment()
    interface, _ = route_to(token.address)
    if not os.path.lexists(paths.cluster_key):
        cluster_key.make(paths.cluster_key)  # otherwise omdiscd creates a key and advises copying it to the other nodes
    if paths == Paths() and Path("/run/systemd/system").is_dir() and _systemctl("cat"):
        if not _systemctl("start"):
            message = f"omdiscd did not start: see 'journalctl -u omdiscd'. The cluster is reached through {interface}."
            raise MosixError("not-started", message)
        return False
    start_daemon(interface)
    return True


def _systemctl(verb: str) -> bool:
    return subprocess.run(["systemctl", verb, "omdiscd.service"], capture_output=True, check=False).returncode == 0


def _wait_for_inviter(inviter: int, old_boot_id: str) -> tuple[dict[str, Any], bool]:
    """Wait for the daemon to restart. Returns its status and whether it saw the inviting node within MEETING_S."""
    deadline, status = time.monotonic() + STARTING_S, None
    while time.monotonic() < deadline:
        time.sleep(LOOK_S)
        if (now := restarted_status(old_boot_id)) is None:
            continue
        if status is None:
            deadline = time.monotonic() + MEETING_S
        status = now
        if status["node"] and any(one["node"] == inviter and one["is_up"] for one in status["members"]):
            return status, True
    if status is None:
        raise MosixError("not-started", "The cluster key is installed, but omdiscd did not start anew: see its log.")
    return status, False
