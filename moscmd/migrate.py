"""The command `migrate`: moves one process to a given node, home, or to the node the balancer picks.

Arguments, messages and exit statuses follow the original openMosix command: every refusal exits with 255. Unlike the
original, it waits until the process runs at the destination, so the exit status reports the result.
"""

import contextlib
import sys
from collections.abc import Sequence
from typing import Any

from moscmd.checkpoints.program import save
from moscmd.command import EXIT_INTERRUPTED, CommandParser, did_you_mean, print_json, printable, run
from moscmd.node_argument import FORMS, node_number
from moscmd.progress_line import ProgressDisplay
from omprotocol.checkpoint_save import SaveKind
from omprotocol.control import request
from omprotocol.errors import EXIT_FAILED, EXIT_NO_DAEMON, EXIT_OK, MosixError
from omprotocol.timeouts import scaled

EXIT_REFUSED_MOVE = 255
"""Exit status of any failed move; the original exits with -1."""
SILENCE_S = scaled(600.0)
"""Timeout between two messages from the daemon, which has its own deadline for every step."""
MAX_PID = 2**22
USAGE = "Usage: migrate pid {OpenMosix-ID|home|balance}"
AFTER_SAVE = {"checkpoint": SaveKind.RUN, "chkstop": SaveKind.STOP, "chkexit": SaveKind.EXIT}
"""MOSIX's words for a checkpoint, and what the job does afterwards."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; returns its exit status."""
    return run("migrate", _migrate, arguments)


def parser() -> CommandParser:
    """Build the argument parser of migrate."""
    arg_parser = CommandParser(
        "migrate",
        "Move a process to another node of the cluster, bring it home, or save it to a file.",
        """migrate 4711 3          to node 3
           migrate 4711 home       back to the node where it was started
           migrate 4711 balance    wherever the balancer finds best
           migrate 4711 chkexit a  save it to the file a and end it; mosrun --restart a resumes it""",
    )
    arg_parser.add_argument("pid", help="the process, by its PID on this node, its home")
    arg_parser.add_argument(
        "to",
        metavar="{NODE|home|balance|checkpoint|chkstop|chkexit}",
        help=f"where to, NODE being a {FORMS}; or save it, and then let it run, stop it or end it",
    )
    arg_parser.add_argument("file", nargs="?", metavar="FILE", help="where to save it; by default ckpt.PID")
    arg_parser.add_argument(
        "--stats",
        action="store_true",
        help="print how long it was frozen, bytes sent, total time, and how it was copied",
    )
    return arg_parser


def _migrate(arguments: Sequence[str]) -> int:
    words = [word for word in arguments if not word.startswith("--")]
    dashed = {word for word in arguments if word.startswith("--")}
    is_save = len(words) in (2, 3) and words[1] in AFTER_SAVE
    if len(words) != 2 and not is_save and not dashed & {"--help", "--version"} and "-h" not in words:
        return _usage()
    options = parser().parse_intermixed_args(arguments)
    if not options.pid.isdecimal() or not 1 <= int(options.pid) <= MAX_PID:
        _usage()
        raise MosixError("usage", f"'{options.pid[:40]}' is not a PID; mps lists the processes.", EXIT_FAILED)
    pid = int(options.pid)
    progress = ProgressDisplay()
    try:
        if is_save:
            result = save(pid, options.file or f"ckpt.{pid}", AFTER_SAVE[options.to], progress.show)
        else:
            result = request("migrate", {"pid": pid, "to": _destination(options.to)}, progress.show, SILENCE_S)
    except MosixError as error:
        if error.code == "improper-value":
            return _usage()
        if error.code == "no-such-host":
            _usage()
            hint = did_you_mean(options.to, ("home", "balance", *AFTER_SAVE))
            raise MosixError(error.code, error.message + hint, EXIT_FAILED) from None
        raise _as_original(error, pid) from None
    except KeyboardInterrupt:
        progress.clear()
        text = f"Interrupted. Process {pid} runs on, unless its checkpoint was complete." if is_save else _call_off(pid)
        raise MosixError("interrupted", text, EXIT_INTERRUPTED) from None
    finally:
        progress.clear()
    for notice in result.get("notices", ()):
        print(f"Warning: {printable(notice)}", file=sys.stderr)
    if options.json:
        print_json("checkpoint" if is_save else "migrate", result)
    elif options.stats:
        print(_statistics(result))
    return EXIT_OK


def _call_off(pid: int) -> str:
    """Cancel the move unless it has committed, and return what to tell the user."""
    with contextlib.suppress(MosixError, KeyboardInterrupt):  # no daemon, or a second Ctrl-C
        answer = request("migrate-cancel", {"pid": pid})
        if not answer["moving"]:
            return f"Interrupted. Process {pid} runs {f'on node {node}' if (node := answer['node']) else 'at home'}."
    return f"Interrupted. The move may go on; 'mps -p {pid}' shows where the process is."


def _statistics(result: dict[str, Any]) -> str:
    line = (
        f"frozen {result.get('frozen_ms', 0):.1f} ms, {result.get('bytes', 0)} bytes, "
        f"total {result.get('total_ms', 0):.1f} ms"
    )
    if rounds := result.get("rounds"):
        line += f"\npre-copy: {rounds} round{'s' * (rounds > 1)} in {result['transfer_ms']:.1f} ms"
    if why := result.get("stop_and_copy"):
        line += f"\nstop-and-copy: {why}"
    return line


def _destination(text: str) -> int | str:
    for word in ("home", "balance"):
        if text and word.startswith(text.lower()):
            return word
    return node_number(text)


def _as_original(error: MosixError, pid: int) -> MosixError:
    if error.exit_status == EXIT_NO_DAEMON:
        return MosixError(error.code, f"migrate ignored: {error.message}", EXIT_NO_DAEMON)
    message = error.message
    if error.code == "no-such-process":
        message = f"No such process ({pid})."
    elif error.code == "permission" and "ermission" not in message:  # older nodes word some refusals without it
        message = f"Permission denied. {message}"
    refusal = MosixError(error.code, message, EXIT_REFUSED_MOVE)
    refusal.reasons = error.reasons
    return refusal


def _usage() -> int:
    print(USAGE)
    return EXIT_FAILED


if __name__ == "__main__":
    sys.exit(main())
