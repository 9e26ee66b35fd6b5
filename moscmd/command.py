"""Code shared by all commands: argument parsing, output and error handling.

Provides --help with examples first, --version, --json, one-line errors instead of tracebacks, exit statuses and
handling of a closed output pipe. Needs no third-party library, so that commands start quickly.
"""

import argparse
import contextlib
import json
import os
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NoReturn
lazy import difflib

from omprotocol.at_home import come_home
from omprotocol.errors import EXIT_FAILED, EXIT_OK, EXIT_USAGE, MosixError
from omprotocol.printable_text import printable as printable
from omprotocol.version import VERSION as VERSION

JSON_VERSION = 1
EXIT_CLOSED_PIPE = 141
"""128 + SIGPIPE, the status a shell reports for a program killed by that signal."""
EXIT_INTERRUPTED = 130
"""128 + SIGINT."""

Body = Callable[[Sequence[str]], int | None]


class CommandParser(argparse.ArgumentParser):
    """Parses the arguments of one command; usage errors are one line and exit status 2."""

    def __init__(self, prog: str, summary: str, examples: str, has_json: bool = True) -> None:
        """`examples`: one or more lines such as "migrate 4711 home   bring it back"; shown first by --help."""
        super().__init__(prog=prog, description=summary, allow_abbrev=False, add_help=False)
        self._examples = examples
        general = self.add_argument_group("general")
        if has_json:
            general.add_argument("--json", action="store_true", help="print facts as one JSON object")
        general.add_argument("-h", "--help", action="help", help="show this help and exit")
        general.add_argument("--version", action="version", version=f"{prog} (openMosix) {VERSION}")

    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
        """Return the help text, the examples before everything else."""
        lines = "".join(f"  {line.strip()}\n" for line in self._examples.strip().splitlines())
        summary, self.description = self.description, None
        try:
            rest = super().format_help(formatter)
        finally:
            self.description = summary
        return f"{summary}\n\nExamples:\n{lines}\n{rest}"

    def error(self, message: str) -> NoReturn:
        """Raise a usage error, which ends the command with exit status 2."""
        unknown = message.removeprefix("unrecognized arguments: ").split()
        if unknown and unknown[0].startswith("-"):
            message += self.near_option(unknown[0])
        raise MosixError("usage", f"{message} (see {self.prog} --help)", EXIT_USAGE)

    def near_option(self, word: str) -> str:
        """`did_you_mean` for a word that is none of the long options."""
        options = [option for option in self._option_string_actions if option.startswith("--")]
        return did_you_mean(word.partition("=")[0], options)


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """Such as "; did you mean doctor?", to append to a message.  Empty if no known word is near."""
    by_stem = {name.lstrip("-"): name for name in known}
    near = difflib.get_close_matches(word.lstrip("-").lower(), by_stem, n=1, cutoff=0.7)
    return f"; did you mean {by_stem[near[0]]}?" if near else ""


def run(prog: str, body: Body, arguments: Sequence[str] | None = None) -> int:
    """Run `body` with the arguments (those of the process by default) and return the exit status.

    An error becomes one line on standard error, "prog: what happened"; with --json among the arguments,
    also an object of kind "error" on standard output. OPENMOSIX_DEBUG=1 lets tracebacks of the command's
    own errors through. If a migrated process has started the command, both are brought home first.
    """
    given = sys.argv[1:] if arguments is None else arguments
    # Python sets these to None if the descriptor was closed at startup.
    sys.stdout = sys.stdout or open(os.devnull, "w")  # noqa: SIM115
    sys.stderr = sys.stderr or open(os.devnull, "w")  # noqa: SIM115
    try:
        status = _guarded(prog, body, given)
        sys.stdout.flush()
    except BrokenPipeError:
        _discard_output(sys.stdout.fileno())
        return EXIT_CLOSED_PIPE
    except OSError as error:
        _discard_output(sys.stdout.fileno())
        _print_error(prog, f"cannot write the output: {error.strerror}")
        return EXIT_FAILED
    return status


def print_json(kind: str, data: Any) -> None:
    """Print the one object of a --json answer: {"version": 1, "kind": …, "data": …}."""
    sys.stdout.write(_json_line(kind, data))


def say_json(kind: str, data: Any) -> None:
    """Like `print_json`, but to standard error, if that is open.  For a command whose output is that of a job."""
    with contextlib.suppress(OSError):
        os.write(2, _json_line(kind, data).encode())


def _json_line(kind: str, data: Any) -> str:
    return json.dumps({"version": JSON_VERSION, "kind": kind, "data": data}) + "\n"


def _guarded(prog: str, body: Body, arguments: Sequence[str]) -> int:
    try:
        come_home()
        return body(arguments) or EXIT_OK
    except MosixError as error:
        if "--json" in arguments:
            print_json("error", error.to_wire())
        _print_error(prog, error.message)
        return error.exit_status
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else EXIT_OK
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except BrokenPipeError:
        raise
    except OSError as error:
        where = f" ({error.filename})" if error.filename else ""
        _print_error(prog, f"{error.strerror or error}{where}")
        return EXIT_FAILED
    except Exception as error:
        if os.environ.get("OPENMOSIX_DEBUG"):
            raise
        _print_error(prog, f"internal error (OPENMOSIX_DEBUG=1 shows where): {type(error).__name__}: {error}")
        return EXIT_FAILED


def _print_error(prog: str, text: str) -> None:
    try:
        sys.stderr.write(f"{prog}: {printable(text)}\n")
        sys.stderr.flush()
    except OSError:
        pass


def _discard_output(fd: int) -> None:
    """Redirect `fd` to /dev/null, so that flushing its buffer at interpreter exit cannot fail."""
    null = os.open(os.devnull, os.O_WRONLY)
    os.dup2(null, fd)
    os.close(null)
