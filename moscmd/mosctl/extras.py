"""`mosctl explain`, `recover`, `decisions` and `config show`, which the original openMosix does not have.

This module only formats the daemon's answers.
"""

import contextlib
import os
import sys
from typing import Any

from moscmd.command import print_json, printable
from moscmd.mosctl.request import QUERY_S, whole_number
from moscmd.node_argument import node_number
from omprotocol.control import request
from omprotocol.errors import EXIT_FAILED, EXIT_OK, EXIT_USAGE, MosixError
from omprotocol.proc_stat import ProcStat
from omprotocol.recovery_notices import NEEDS_CONSENT
from omprotocol.timeouts import scaled

RECOVERY_S = scaled(3600.0)
"""The fence takes a little longer than `lease_s` at most, and then a large job must be read from disk."""


def explain(words: list[str], as_json: bool, *, is_verbose: bool) -> int:
    """Print why a process is where it is and, if `is_verbose`, the balancer's figures. Raises MosixError."""
    args: dict[str, Any] = {"pid": whole_number(words[0], "the PID")}
    if len(words) > 1:
        args["node"] = node_number(words[1])
    answer = _ask_balancer("explain", args)
    if as_json:
        print_json("explain", answer)
        return EXIT_OK
    text = answer.get("text")
    lines = text if isinstance(text, list) else str(text or answer).splitlines()
    for line in [*lines, *(answer.get("figures", ()) if is_verbose else ())]:
        print(printable(str(line)))
    return EXIT_OK


def _is_on_terminal_of(pid: int) -> bool:
    """Whether standard output is the process's controlling terminal, on which a recovery announces itself."""
    with contextlib.suppress(OSError):  # the daemon reports a missing process
        terminal = ProcStat.read(pid).tty_nr
        return os.isatty(1) and os.fstat(1).st_rdev == terminal
    return False


def recover(pid: str, as_json: bool, *, is_inexact: bool = False) -> int:
    """Have a process recovered, and wait for that. `is_inexact`: name the differences, and accept them.

    Raises MosixError.
    """
    order = {"pid": whole_number(pid, "the PID")}
    sees_notices = _is_on_terminal_of(order["pid"])
    try:
        report = request("recover", order, timeout_s=RECOVERY_S)
    except MosixError as error:
        if not (is_inexact and any(cause.code == NEEDS_CONSENT for cause in error.causes)):
            raise
        lines = [f"The recovery of process {pid} will not be exact:", *(f"  {one}" for one in error.causes[1:])]
        print(*map(printable, lines), sep="\n", file=sys.stderr if as_json else sys.stdout, flush=True)
        report = request("recover", order | {"inexact": True}, timeout_s=RECOVERY_S)
    if as_json:
        print_json("recover", report)
    elif (repeated_s := report.get("repeated_s")) is None:
        print(f"Node {report['origin']} answers; process {report['pid']} has come home, and repeats nothing.")
    elif not sees_notices:
        print(f"Process {report['pid']} goes on at home, and repeats {repeated_s:.0f} s of work.")
        for notice in report.get("notices", ()):
            print(printable(notice))
    return EXIT_OK


def decisions(as_json: bool) -> int:
    """Print the balancer's recent decisions, oldest first. Raises MosixError."""
    answer = _ask_balancer("balancing.decisions", {})
    if as_json:
        print_json("decisions", answer)
        return EXIT_OK
    lines = []
    for start in answer.get("starts", ()):
        words = {"placed": "started on {node}", "stayed": "started at home", "came home": "came home from {node}"}
        text = f"{start['pid']} ({start['program']}) {words.get(start['what'], '').format(node=start['node'])}"
        lines.append((start["at"], f"{text}: {start['why']}"))
    for decision in answer["decisions"]:
        choice = decision["choice"]
        what = {"stay": "no move", "hold": "suspend {pid}", "move": "{pid} to {nodes}"}[decision["kind"]]
        nodes = " or ".join(str(node) for node in choice.get("targets", ()))
        what = what.format(pid=choice.get("pid"), nodes=nodes)
        outcome = f" - {decision['outcome']['text']}" if decision.get("outcome") else ""
        lines.append((decision["at"], f"{what}: {choice['why']}{outcome}"))
    for at, text in sorted(lines, key=lambda line: line[0]):
        print(f"{answer['now'] - at:7.0f} s ago  {printable(text)}")
    return EXIT_OK


def _ask_balancer(verb: str, args: dict[str, Any]) -> dict[str, Any]:
    try:
        return request(verb, args, timeout_s=QUERY_S)
    except MosixError as error:
        if error.code != "unknown-verb":
            raise
        raise MosixError("no-balancer", "This daemon runs without a balancer.", EXIT_FAILED) from None


def config_show(action: str, with_origin: bool, as_json: bool) -> int:
    """Print the effective configuration, one `key = value` per line. Raises MosixError."""
    if action != "show":
        raise MosixError("usage", "Usage: mosctl config show [--origin]", EXIT_USAGE)
    answer = request("config.get", timeout_s=QUERY_S)
    if as_json:
        print_json("config", answer)
        return EXIT_OK
    for entry in answer["values"]:
        origin = f"   # {entry['origin']}" if with_origin else ""
        print(f"{entry['key']} = {entry['value']}{origin}")
    return EXIT_OK
