"""`mosctl doctor`: diagnoses this node and its connections to the other nodes.

The daemon runs the checks (`omdiscd/doctor`). If it is not available, the local checks run in a subprocess. This module
adds a test migration and prints the findings.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
import time
from typing import Any

from moscmd.command import print_json, printable
from omprotocol.control import request
from omprotocol.doctor_process import DOCTOR_PROCESS
from omprotocol.errors import EXIT_FAILED, EXIT_NO_DAEMON, EXIT_OK, MosixError
from omprotocol.timeouts import scaled

ANSWER_S = scaled(120.0)
ECHO_S = scaled(20.0)
NOBODY = 65534
_LABELS = {"ok": "ok", "failed": "FAILED", "skipped": "skipped"}
_DELIBERATE_REFUSALS = ("blocked", "stopped")
"""Error codes of a move that was refused because of an administrator's setting, not a fault."""
_TAKING_PART = ("switches", "move")
"""The checks that are skipped only if a node does not take full part."""
_ABILITIES = ("home-folders", "c-library", "notifications", "features", "time-outs")
"""The checks that are skipped if this machine cannot do something."""
_ECHO_SCRIPT = f'printf {DOCTOR_PROCESS} >/proc/self/comm; while read -r line; do echo "$line"; done'
PlainFinding = dict[str, str]


def doctor(node: int, as_json: bool) -> int:
    """Check this node against `node` (0: all others). Returns 0 if no check failed. Raises MosixError."""
    try:
        answer = request("doctor", {"node": node}, timeout_s=ANSWER_S)
    except MosixError as error:
        if error.exit_status != EXIT_NO_DAEMON and error.code not in ("unknown-verb", "timeout"):
            raise
        answer = {"findings": [*_check_machine(), _daemon_finding(error)], "movable": []}
    findings: list[PlainFinding] = answer["findings"]
    for other in answer["movable"]:
        state, text = _test_move(other["node"])
        findings.append({"check": "move", "state": state, "text": text, "subject": other["subject"]})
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


def _test_move(node: int) -> tuple[str, str]:
    """Move a shell to `node` and back, and have it echo a line on each node. Returns the finding's state and text."""
    # Root runs the test process as an ordinary user, since a node may refuse root's processes.
    user: dict[str, Any] = {"user": NOBODY, "group": NOBODY, "extra_groups": []} if os.geteuid() == 0 else {}
    pipe, environment = subprocess.PIPE, {"PATH": "/usr/bin:/bin"}
    argv = ["sh", "-c", _ECHO_SCRIPT]
    with subprocess.Popen(
        argv, bufsize=0, stdin=pipe, stdout=pipe, stderr=pipe, cwd="/", env=environment, process_group=0, **user
    ) as process:
        step = "starting it"
        try:
            _echo(process)
            began = time.monotonic()
            for step, to in (("moving it there", node), ("bringing it home", "home")):  # noqa: B007
                request("migrate", {"pid": process.pid, "to": to}, timeout_s=ANSWER_S)
                _echo(process)
            return "ok", f"a test process went there and back in {time.monotonic() - began:.1f} s"
        except MosixError as error:
            if error.code in _DELIBERATE_REFUSALS:
                return "skipped", error.message
            return "failed", f"a test process failed in {step}: {error.message} The logs of both daemons say more."
        finally:
            process.kill()


def _echo(process: subprocess.Popen[bytes]) -> None:
    assert process.stdin is not None
    assert process.stdout is not None
    line = os.urandom(8).hex().encode() + b"\n"
    try:
        process.stdin.write(line)
    except BrokenPipeError:
        raise MosixError("ended", "It has ended.") from None
    if not select.select([process.stdout], [], [], ECHO_S)[0] or process.stdout.read(len(line)) != line:
        raise MosixError("failed", "It did not echo its input.")


def _print(findings: list[PlainFinding], failed: int) -> None:
    by_subject: dict[str, list[PlainFinding]] = {}
    for finding in findings:
        by_subject.setdefault(finding["subject"], []).append(finding)
    for subject, own in by_subject.items():
        print(printable(subject))
        for finding in own:
            print(f"  {_LABELS[finding['state']]:<8s}{finding['check']:<14s}{printable(finding['text'])}")
    if failed:
        print(f"{failed} check{'s' * (failed > 1)} failed.")
    elif any(finding["state"] == "skipped" and finding["check"] in _TAKING_PART for finding in findings):
        print("No check failed, but a node does not take full part: see the skipped checks.")
    elif any(finding["state"] == "skipped" and finding["check"] in _ABILITIES for finding in findings):
        print("No check failed, but this machine cannot do everything: see the skipped checks.")
    else:
        print("All is well.")
