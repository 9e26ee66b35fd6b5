"""`mosctl doctor`: diagnoses this node and its connections to the other nodes.

The daemon runs the checks (`omdiscd/doctor`). If it is not available, the local checks run in a subprocess. This module
adds the trials of `doctor_trials` and prints the findings.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

from moscmd.command import print_json, printable
from moscmd.mosctl.doctor_trials import ANSWER_S, try_checkpoint, try_move, try_placement
from moscmd.mosctl.firewall import PORT_CHECKS, firewall_advice
from omprotocol.control import request
from omprotocol.errors import EXIT_FAILED, EXIT_NO_DAEMON, EXIT_OK, MosixError

_LABELS = {"ok": "ok", "failed": "FAILED", "skipped": "skipped"}
_LIMITS = {
    "a node does not take full part": ("switches", "move"),
    "jobs of this shell may stay at home": ("shell", "placement", "checkpoint"),
    "this machine cannot do everything": ("home-folders", "c-library", "notifications", "features", "time-outs"),
    "a backup or a restore can reach other nodes": ("mfs",),
}
"""What the last line says if one of these checks is skipped."""
PlainFinding = dict[str, str]


def doctor(node: int, as_json: bool) -> int:
    """Check this node against `node` (0: all others). Returns 0 if no check failed. Raises MosixError."""
    try:
        answer = request("doctor", {"node": node}, timeout_s=ANSWER_S)
    except MosixError as error:
        if error.exit_status != EXIT_NO_DAEMON and error.code not in ("unknown-verb", "timeout"):
            raise
        findings = [*_check_machine(), _daemon_finding(error)]
    else:
        findings = [*answer["findings"], *_trials(answer["movable"])]
    failed = sum(finding["state"] == "failed" for finding in findings)
    if as_json:
        print_json("doctor", {"ok": not failed, "findings": findings})
    else:
        _print(findings, failed)
    return EXIT_FAILED if failed else EXIT_OK


def _check_machine() -> list[PlainFinding]:
    command = [sys.executable, "-I", "-m", "omdiscd.doctor.machine"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=ANSWER_S, check=False)
    if done.returncode:
        last_line = done.stderr.strip().rpartition("\n")[2]
        raise MosixError("failed", f"The checks of this machine could not be run: {last_line}")
    findings: list[PlainFinding] = json.loads(done.stdout)
    return findings


def _daemon_finding(error: MosixError) -> PlainFinding:
    why = {
        "unknown-verb": "the running omdiscd is of an older release; restart it",
        "timeout": "omdiscd does not answer; see its log, and restart it",
    }.get(error.code, "omdiscd is not running, so no other node was checked; start it: `systemctl start omdiscd`")
    return {"check": "daemon", "state": "failed", "text": why, "subject": "this node"}


def _trials(movable: list[dict[str, Any]]) -> Iterator[PlainFinding]:
    """Root checks the nodes.  Any other user also checks the shell from which this command was started."""
    is_user = os.geteuid() != 0
    state, text = try_checkpoint()
    yield {"check": "checkpoint", "state": state, "text": text, "subject": "this node"}
    for other in movable:
        state, text = try_move(other["node"])
        yield {"check": "move", "state": state, "text": text, "subject": other["subject"]}
        if is_user and state != "skipped":
            state, text = try_placement(other["node"])
            yield {"check": "placement", "state": state, "text": text, "subject": other["subject"]}


def _print(findings: list[PlainFinding], failed: int) -> None:
    by_subject: dict[str, list[PlainFinding]] = {}
    for finding in findings:
        by_subject.setdefault(finding["subject"], []).append(finding)
    for subject, own in by_subject.items():
        print(printable(subject))
        for finding in own:
            print(f"  {_LABELS[finding['state']]:<8s}{finding['check']:<14s}{printable(finding['text'])}")
    if any(one["state"] == "failed" and one["check"] in PORT_CHECKS for one in findings):
        print(*firewall_advice(), sep="\n")
    skipped = {finding["check"] for finding in findings if finding["state"] == "skipped"}
    if failed:
        print(f"{failed} check{'s' * (failed > 1)} failed.")
    elif limits := [limit for limit, checks in _LIMITS.items() if skipped.intersection(checks)]:
        print(f"No check failed, but {limits[0]}: see the skipped checks.")
    else:
        print("All is well.")
