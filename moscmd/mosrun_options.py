"""Parser for the options of `mosrun`, whose openMosix syntax does not fit getopt.

Each argument holds one option, and some letters are accepted in either case. `-3` selects a node, and a value may be
attached or separate (`-d900`, `-d 900`). The program begins at the first argument that is not an option.
"""

import itertools
import re
from collections.abc import Sequence
from dataclasses import dataclass, field

from moscmd.command import did_you_mean
from omprotocol.durations import in_seconds
from omprotocol.errors import MosixError
from omprotocol.node_names import is_host, parse_number

EXIT_OWN_FAULT = 125
MAX_NODE = 65535
MAX_LISTED = 4096
LONG_OPTIONS = (
    "--wide", "--checkpoint", "--every", "--restart", "--force", "--new-input", "--put-back", "--leave-missing",
    "--inspect", "--list", "--json", "--node", "--mpi", "--no-io-uring", "--portable", "--no-recovery",
    "--inexact-recovery", "--own-tmpdir", "--help", "--version",
)  # fmt: skip
_OPTIONS = re.compile(r"[hHFlLkcCiInNsSfeErRzZ]+|[dDtT][0-9]+")
_RANGE = re.compile(r"(?:[0-9]+|0[xX][0-9a-fA-F]+)-(?:[0-9]*|0[xX][0-9a-fA-F]+)")


@dataclass
class Wishes:
    """The parsed options of mosrun.

    `nodes` were given by number, `hosts` by address or name. If `lock` is None, the caller's lock setting is kept.
    """

    program: list[str]
    argv0: str | None = None
    is_home: bool = False
    nodes: list[int] = field(default_factory=list)
    is_forced: bool = False
    lock: bool | None = None
    decay: str | None = None
    rate: int | None = None
    interval_s: int | None = None
    survives_exec: bool | None = None
    is_inherited: bool | None = None
    hosts: list[str] = field(default_factory=list)
    is_mpi: bool = False
    has_io_uring: bool = True
    has_recovery: bool = True
    is_portable: bool = False
    is_wide: bool = False
    may_be_inexact: bool = False
    checkpoint: str | None = None
    every_s: int | None = None
    has_own_tmpdir: bool = False
    as_json: bool = False

    @property
    def names_a_node(self) -> bool:
        """Whether the program is to start on one of `nodes` and `hosts`."""
        return bool(self.nodes or self.hosts)


def parse_wishes(arguments: list[str]) -> Wishes:
    """Parse mosrun's arguments. Raises MosixError `usage` with exit status 125."""
    result = Wishes([])
    lock: str | None = None
    takes_argv0 = False
    position = 0
    while position < len(arguments) and arguments[position].startswith("-") and len(arguments[position]) > 1:
        word = arguments[position]
        position += 1
        if word == "--":
            break
        letter, rest = word[1], word[2:]
        if word == "--mpi":
            result.is_mpi = True
        elif word == "--no-io-uring":
            result.has_io_uring = False
        elif word == "--no-recovery":
            result.has_recovery = False
        elif word == "--inexact-recovery":
            result.may_be_inexact = True
        elif word == "--portable":
            result.is_portable = True
        elif word == "--wide":
            result.is_wide = True
        elif word == "--own-tmpdir":
            result.has_own_tmpdir = True
        elif word == "--json":
            result.as_json = True
        elif word in ("--checkpoint", "--every"):
            if position >= len(arguments):
                raise usage(f"{word} needs a value")
            if word == "--every":
                result.every_s = interval(arguments[position])
            else:
                result.checkpoint = arguments[position]
            position += 1
        elif word in ("--restart", "--inspect", "--list"):
            raise usage(f"{word} must come first, and takes no program")
        elif word == "--node":
            if position >= len(arguments):
                raise usage("--node needs a node")
            _place_on(result, arguments[position])
            position += 1
        elif word.startswith("--node="):
            _place_on(result, word.removeprefix("--node="))
        elif letter == "j":
            _place_among(result, rest)
        elif letter.isdecimal() or _is_host_option(word[1:]):
            _place_on(result, word[1:])
        elif letter in "dDtT":
            if not rest:
                if position >= len(arguments):
                    raise usage(f"-{letter} needs a number")
                rest = arguments[position]
                position += 1
            _custom_decay(result, letter.lower(), rest)
        elif rest:
            advice = "" if letter == "-" else "; give one option per argument, and --node before a name like this"
            raise usage(f"unknown option {word}{near_option(word) or advice}")
        elif letter in "hH":
            _require_no_placement(result)
            result.is_home = True
        elif letter == "F":
            result.is_forced = True
        elif letter in "lLk":
            if lock is not None:
                raise usage("only one of -l, -L and -k is possible")
            lock = letter
        elif letter in "cCiInNsSf":
            _decay(result, letter.lower())
        elif letter in "eE":
            result.survives_exec = letter == "E"
        elif letter in "rR":
            result.is_inherited = letter == "R"
        elif letter in "zZ":
            takes_argv0 = True
        else:
            raise usage(f"unknown option {word}")
    result.program = arguments[position:]
    if not result.program:
        raise usage("no program is named")
    given = {"--json": result.as_json, "--every": result.every_s is not None, "--own-tmpdir": result.has_own_tmpdir}
    if result.checkpoint is None and any(given.values()):
        raise usage(f"{next(filter(given.get, given))} needs --checkpoint")
    if takes_argv0:
        if len(result.program) < 2:
            raise usage("-z needs the program and its argv[0]")
        result.argv0 = result.program.pop(1)
    result.lock = _lock(result, lock)
    if result.is_wide and result.lock:
        raise usage("--wide would start the whole cluster's work on one node, since -L, -h and a node lock the program")
    return result


def with_action_first(arguments: Sequence[str]) -> list[str]:
    """Move the switches that stand before --restart, --inspect or --list to the end."""
    known = "--force", "--new-input", "--put-back", "--leave-missing", "--json"
    switches = list(itertools.takewhile(known.__contains__, arguments))
    rest = list(arguments[len(switches) :])
    is_complete = rest[:1] == ["--list"] or (len(rest) > 1 and rest[0] in ("--restart", "--inspect"))
    return rest + switches if is_complete else list(arguments)


def node_list(text: str) -> list[int]:
    """Expand a node list such as "1-3,7". Raises MosixError `usage`."""
    nodes: list[int] = []
    for part in text.split(","):
        first, dash, last = part.partition("-")
        low = _node(first)
        high = _node(last) if dash else low
        if high < low or len(nodes) + high - low >= MAX_LISTED:
            raise usage(f"-j: {part!r} is not a range of nodes")
        nodes.extend(range(low, high + 1))
    return nodes


def interval(text: str) -> int:
    """The value of --every, in seconds. Raises MosixError `usage`."""
    return _duration(text, "--every", 999_999)


def near_option(word: str) -> str:
    """A hint to append to a message, if `word` is nearly one of the long options."""
    return "" if word in LONG_OPTIONS else did_you_mean(word.partition("=")[0], LONG_OPTIONS)


def usage(why: str) -> MosixError:
    """Build the error for invalid arguments."""
    return MosixError("usage", f"{why} (see mosrun --help)", EXIT_OWN_FAULT)


def _is_host_option(text: str) -> bool:
    """Whether -TEXT names a host, as opposed to several option letters or -d or -t with its number."""
    return len(text) > 1 and is_host(text) and not _OPTIONS.fullmatch(text)


def _require_no_placement(result: Wishes) -> None:
    if result.is_home or result.names_a_node:
        raise usage("only one of -h, -NODE, --node and -j is possible")


def _place_on(result: Wishes, text: str) -> None:
    _require_no_placement(result)
    if is_host(text):
        result.hosts = [text]
    else:
        result.nodes = [_node(text)]


def _place_among(result: Wishes, text: str) -> None:
    _require_no_placement(result)
    parts = text.split(",")
    result.hosts = [part for part in parts if is_host(part) and not _RANGE.fullmatch(part)]
    if numbered := [part for part in parts if part not in result.hosts]:
        result.nodes = node_list(",".join(numbered))


def _node(text: str) -> int:
    number = parse_number(text)
    if number is None or not 1 <= number <= MAX_NODE:
        raise usage(f"node: {text[:40]!r} is not within 1-{MAX_NODE}")
    return number


def _decay(result: Wishes, letter: str) -> None:
    if result.decay is not None:
        raise usage("only one of -c, -i, -n, -s, -f and -t/-d is possible")
    result.decay = {"c": "cpujob", "i": "iojob", "n": "none", "s": "slow", "f": "fast"}[letter]


def _custom_decay(result: Wishes, letter: str, text: str) -> None:
    if result.decay not in (None, "own"):
        raise usage("only one of -c, -i, -n, -s, -f and -t/-d is possible")
    result.decay = "own"
    if letter == "d":
        result.rate = _number(text, "-d", 0, 1000)
    else:
        result.interval_s = _duration(text, "-t", 65535)


def _lock(result: Wishes, letter: str | None) -> bool | None:
    if letter is not None:
        return None if letter == "k" else letter == "L"
    is_meant_to_migrate = result.is_portable or result.is_wide or result.may_be_inexact or not result.has_io_uring
    if result.is_mpi or (is_meant_to_migrate and not (result.is_home or result.names_a_node)):
        return False
    # As in openMosix: lock the process if a placement is given, or if no decay option is given.
    return True if result.is_home or result.names_a_node or result.decay is None else None


def _duration(text: str, what: str, longest_s: int) -> int:
    try:
        return _number(in_seconds(text), what, 1, longest_s)
    except MosixError:
        raise usage(f"{what}: {text[:40]!r} is not within 1-{longest_s} seconds; write 90, 10m or 2h") from None


def _number(text: str, what: str, low: int, high: int) -> int:
    if not text.isascii() or not text.isdecimal() or len(text) > 6 or not low <= int(text) <= high:
        raise usage(f"{what}: {text[:40]!r} is not within {low}-{high}")
    return int(text)
