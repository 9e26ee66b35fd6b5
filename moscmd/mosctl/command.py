"""The command `mosctl`: shows and changes the settings of a node.

This module has the table of subcommands and the dispatch. The other modules of the package implement them.
"""

import argparse
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
lazy import textwrap

from moscmd.command import CommandParser, run
from moscmd.mosctl.command_help import DETAILS, hint_for
from moscmd.mosctl.extras import config_show, decisions, explain, recover
from moscmd.mosctl.nodes import nodes
from moscmd.mosctl.nproc import nproc
from moscmd.mosctl.queries import getdecay, gettune, getyard, query, whois
from moscmd.mosctl.report import report
from moscmd.mosctl.setters import setdecay, setspeed, setyard
from moscmd.mosctl.switches import evacuate, start, switch, undrain
from moscmd.node_argument import FORMS, node_number
from omprotocol.errors import EXIT_FAILED, EXIT_OK, EXIT_USAGE, MosixError
lazy from moscmd.mosctl.doctor import doctor
lazy from moscmd.mosctl.join import DEFAULT_VALIDITY, invite, join
lazy from moscmd.mosctl.key import key_command
lazy from moscmd.mosctl.leave import leave
lazy from moscmd.mosctl.lend import lend
lazy from moscmd.mosctl.remove import remove
lazy from moscmd.slurm.commands import slurm_config, slurm_update


@dataclass(frozen=True)
class Invocation:
    """The parsed command line. `words` are the subcommand's arguments; `node` is 0 for this node."""

    words: list[str]
    node: int
    as_json: bool
    with_origin: bool
    is_verbose: bool = False
    is_inexact: bool = False
    are_same_people: bool = False


@dataclass(frozen=True)
class Subcommand:
    """One subcommand: its argument synopsis, minimum and maximum argument count, help text and handler."""

    arguments: str
    least: int
    most: int
    summary: str
    act: Callable[[Invocation], int]
    aliases: tuple[str, ...] = ()


def _switch(name: str, summary: str, *aliases: str) -> Subcommand:
    return Subcommand("", 0, 0, summary, lambda i: switch(name, i.node, i.as_json), aliases)


def _evacuate(name: str, summary: str) -> Subcommand:
    return Subcommand("", 0, 0, summary, lambda i: evacuate(name, i.node, i.as_json))


def _query(name: str, summary: str, *aliases: str) -> Subcommand:
    def act(given: Invocation) -> int:
        node = node_number(given.words[0]) if given.words else given.node
        return query(name, node, given.as_json)

    return Subcommand("[NODE]", 0, 1, summary, act, aliases)


SUBCOMMANDS: dict[str, Subcommand] = {
    "stay": _switch("stay", "no process leaves this node automatically"),
    "nostay": _switch("nostay", "processes may leave again", "-stay"),
    "lstay": _switch("lstay", "local processes do not leave automatically, guests still may"),
    "nolstay": _switch("nolstay", "local processes may leave again", "-lstay"),
    "block": _switch("block", "accept no guests"),
    "noblock": _switch("noblock", "accept guests again", "-block"),
    "quiet": _switch("quiet", "stop reporting this node's load, and stop balancing"),
    "noquiet": _switch("noquiet", "report the load and balance again", "-quiet"),
    "nomfs": _switch("nomfs", "serve no files to other nodes over MFS", "-mfs"),
    "mfs": _switch("mfs", "serve files over MFS again", "-nomfs", "nonomfs"),
    "expel": _evacuate("expel", "send all guests away and accept no more; returns when done"),
    "bring": _evacuate("bring", "bring all local processes home and keep them; returns when done"),
    "drain": _evacuate("drain", "send all guests away and stay empty, also after a restart, until undrain"),
    "undrain": Subcommand("", 0, 0, "accept guests again after drain", lambda i: undrain(i.node, i.as_json)),
    "stop": _evacuate("stop", "send guests away, bring local processes home, and move nothing until start"),
    "start": Subcommand("", 0, 0, "take part again after stop", lambda i: start(i.node, i.as_json)),
    "lend": Subcommand(
        "", 0, 0, "take guests only while nobody uses this machine, and at idle priority", lambda i: _lend(i, True)
    ),
    "nolend": Subcommand("", 0, 0, "take guests also while somebody uses this machine", lambda i: _lend(i, False)),
    "nodes": Subcommand(
        "", 0, 0, "a table of the nodes: name, state, load, free memory and guests", lambda i: _nodes(i), ("list",)
    ),
    "help": Subcommand("[COMMAND]", 0, 1, "list the commands, or describe one", lambda i: _help(i)),
    "getload": _query("getload", "load: 100 is one process on one standard processor"),
    "getspeed": _query("getspeed", "speed of a processor of the node", "speedof"),
    "status": _query("status", "up or down, the switches that are on, and why it cannot take guests", "stat"),
    "isup": _query("isup", "whether the node is up: yes or no"),
    "getmem": _query("getmem", "available memory in bytes, reclaimable caches included", "memory", "mem"),
    "getfree": _query(
        "getfree", "unused memory in bytes", "getrawmem", "getrawfree", "rawfree"
    ),
    "getutil": _query(
        "getutil", "CPU capacity that paging leaves usable, in %", "util", "getutilizability", "utilizability"
    ),
    "getyard": Subcommand(
        "", 0, 0, "the yardstick: the processor speed to which loads refer", lambda i: getyard(i.node, i.as_json)
    ),
    "getdecay": Subcommand(
        "", 0, 0, "how fast the balancer forgets a process's past CPU and I/O use",
        lambda i: getdecay(i.node, i.as_json), ("decay",),
    ),
    "gettune": Subcommand(
        "", 0, 0, "openMosix's cost parameters, which have no effect here", lambda i: gettune(i.node, i.as_json)
    ),
    "whois": Subcommand(
        "[NODE|ADDRESS|HOST]", 0, 1, "the number of this node or of a host, or the address of a node",
        lambda i: whois(i.words[0] if i.words else None, i.as_json),
    ),
    "nproc": Subcommand(
        "[build]", 0, 1, "the number of jobs that keeps the cluster busy; with build, more for a queue of compilers",
        lambda i: _nproc(i),
    ),
    "slurm-config": Subcommand(
        "", 0, 0, "print a slurm.conf that gives the cluster a queue; as root, also write its two scripts",
        lambda i: _slurm_config(i),
    ),
    "slurm-update": Subcommand(
        "", 0, 0, "tell Slurm the present size of the cluster; slurmd runs this by itself", lambda i: _slurm_update(i)
    ),
    "setspeed": Subcommand(
        "SPEED|auto", 1, 1, "override the measured speed of the node (1-65535); auto undoes it",
        lambda i: setspeed(i.words[0], i.node, i.as_json),
    ),
    "setyard": Subcommand(
        "PROCESSOR|SPEED|this", 0, 1, "set the unit in which loads are shown",
        lambda i: setyard(i.words[0] if i.words else None, i.node, i.as_json),
    ),
    "setdecay": Subcommand(
        "INTERVAL SLOW FAST", 3, 3, "every INTERVAL s, keep SLOW or FAST thousandths of a process's statistics",
        lambda i: setdecay(i.words, i.node, i.as_json),
    ),
    "explain": Subcommand(
        "PID [NODE]", 1, 2, "why a process is where it is, or does not go to NODE",
        lambda i: explain(i.words, i.as_json, is_verbose=i.is_verbose),
    ),
    "recover": Subcommand(
        "PID", 1, 1, "bring a process home from its recovery point, without waiting longer for its silent host",
        lambda i: recover(i.words[0], i.as_json, is_inexact=i.is_inexact),
    ),
    "decisions": Subcommand(
        "", 0, 0, "the balancer's last decisions (--json: with all they were based on, for omsim replay)",
        lambda i: decisions(i.as_json),
    ),
    "report": Subcommand(
        "", 0, 0, "what the cluster has done: moves, failures, CPU hours away, per user and node",
        lambda i: report(i.node, i.as_json),
    ),
    "config": Subcommand(
        "show", 1, 1, "the configuration in force (--origin: and where each value comes from)",
        lambda i: config_show(i.words[0], i.with_origin, i.as_json),
    ),
    "doctor": Subcommand(
        "[NODE]", 0, 1, "check this node, and the way to every other node or to NODE; says what to do",
        lambda i: _doctor(i),
    ),
    "invite": Subcommand(
        "[DURATION]", 0, 1, "print the command that joins a new machine; it works once, for 15m or DURATION (90s, 2h)",
        lambda i: _invite(i),
    ),
    "join": Subcommand(
        "TOKEN|-", 1, 3, "make this machine a member of the cluster that gave TOKEN; - reads it from standard input",
        lambda i: _join(i),
    ),
    "leave": Subcommand(
        "", 0, 0, "empty this machine, and take it out of its cluster; it gets a new key", lambda i: _leave(i)
    ),
    "remove": Subcommand(
        "NODE ...", 1, 256, "shut machines out of the cluster; all others get a new cluster key", lambda i: _remove(i)
    ),
    "key": Subcommand("init|show", 1, 1, "make or check the cluster key", lambda i: _key(i)),
}  # fmt: skip
ALIASES = {alias: name for name, subcommand in SUBCOMMANDS.items() for alias in subcommand.aliases}
_BY_TASK = {
    "every day": "nodes status doctor explain nproc report recover help",
    "set up the cluster": "invite join leave remove lend nolend key config slurm-config slurm-update",
    "take a node out of service": "drain undrain stop start expel bring",
    "choose what may move": "block noblock stay nostay lstay nolstay quiet noquiet mfs nomfs",
    "ask about a node": "whois isup getload getspeed getmem getfree getutil",
    "tune the balancer": "decisions setspeed getyard setyard getdecay setdecay gettune",
}


class _MosctlParser(CommandParser):
    """Puts the commands, by task, between the usage and the options."""

    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
        rows = []
        for task, names in _BY_TASK.items():
            rows.append(f"\n{task}:\n")
            rows += [f"  {_help_line(name)}\n" for name in names.split()]
        return super().format_help(formatter).replace(usage := self.format_usage(), usage + "".join(rows), 1)


def _help_line(name: str) -> str:
    subcommand = SUBCOMMANDS[name]
    also = f" (also {', '.join(subcommand.aliases)})" if subcommand.aliases else ""
    return f"{f'{name} {subcommand.arguments}':<28s} {subcommand.summary}{also}"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; returns its exit status."""
    return run("mosctl", _mosctl, arguments)


def parser() -> CommandParser:
    """Build the argument parser of mosctl. The subcommands are listed in SUBCOMMANDS."""
    arg_parser = _MosctlParser(
        "mosctl",
        "Show and change the settings of openMosix.",
        """mosctl nodes             the nodes, with their state and load
           mosctl status            up, and which switches are on
           mosctl doctor            what is wrong, and what to do about it
           mosctl invite            the command that joins a new machine
           mosctl getload 2         the load of node 2
           make -j$(mosctl nproc)   build on the whole cluster
           mosctl block             accept no guests here
           mosctl explain 4711      why that process is where it is
           mosctl whois             the number of this node""",
    )
    arg_parser.usage = "mosctl [--json] [--node NODE] COMMAND [ARGUMENT ...]"
    arg_parser.add_argument("command", help="one of the listed commands")
    arg_parser.add_argument("arguments", nargs="*", help="its arguments")
    arg_parser.add_argument("--node", metavar="NODE", help=f"act on another node, given by {FORMS}")
    arg_parser.add_argument("--origin", action="store_true", help="with config show: where each value comes from")
    arg_parser.add_argument("--verbose", action="store_true", help="with explain: also the balancer's figures")
    arg_parser.add_argument(
        "--inexact", action="store_true", help="with recover: even if others have used what it has written"
    )
    arg_parser.add_argument(
        "--same-people",
        action="store_true",
        help="with join: declare without asking that accounts with the same name and uid are one person on all nodes",
    )
    return arg_parser


def _mosctl(arguments: Sequence[str]) -> int:
    if not arguments:
        sys.stderr.write(parser().format_help())
        return EXIT_USAGE
    arguments = _resolve_dashed_aliases(arguments)
    others = [word for word in arguments if word not in ("-h", "--help")]
    if len(others) < len(arguments) and any(not word.startswith("-") for word in others):
        return _describe(parser().parse_known_intermixed_args(others)[0].command)
    options = parser().parse_intermixed_args(arguments)
    name = options.command.lower()
    subcommand = SUBCOMMANDS[_command_called(options.command)]
    words: list[str] = options.arguments
    if not subcommand.least <= len(words) <= subcommand.most:
        usage = " ".join(filter(None, ("mosctl", name, subcommand.arguments)))
        raise MosixError("usage", f"Usage: {usage}", EXIT_USAGE)
    node = node_number(options.node) if options.node is not None else 0
    switches = options.json, options.origin, options.verbose, options.inexact, options.same_people
    return subcommand.act(Invocation(words, node, *switches))


def _command_called(word: str) -> str:
    """The name of the subcommand for a name or an alias.  Raises MosixError."""
    if (name := ALIASES.get(word.lower(), word.lower())) in SUBCOMMANDS:
        return name
    aliases = {alias: name for alias, name in ALIASES.items() if not alias.startswith("-")}
    hint = hint_for(word, aliases | {name: name for name in SUBCOMMANDS})
    raise MosixError("no-such-option", f"No such command: '{word[:40]}'{hint} (see mosctl --help)", EXIT_FAILED)


def _resolve_dashed_aliases(arguments: Sequence[str]) -> list[str]:
    # In openMosix, "-stay" and the like are subcommands. Replace them before argparse takes them for options.
    return [ALIASES.get(word.lower(), word) if word.startswith("-") else word for word in arguments]


def _help(given: Invocation) -> int:
    if given.words:
        return _describe(given.words[0])
    sys.stdout.write(parser().format_help())
    return EXIT_OK


def _describe(word: str) -> int:
    subcommand = SUBCOMMANDS[name := _command_called(word)]
    also = f" Other names: {', '.join(subcommand.aliases)}." if subcommand.aliases else ""
    paragraphs = (
        f"usage: mosctl [--json] {name} {subcommand.arguments}",
        f"{subcommand.summary[0].upper()}{subcommand.summary[1:]}.",
        DETAILS[name] + also,
        "See also 'man mosctl'.",
    )
    print(*(textwrap.fill(text, 79, break_on_hyphens=False) for text in paragraphs), sep="\n\n")
    return EXIT_OK


def _nodes(given: Invocation) -> int:
    _require_this_node(given)
    return nodes(given.as_json)


def _lend(given: Invocation, is_on: bool) -> int:
    _require_this_node(given)
    return lend(is_on, given.as_json)


def _leave(given: Invocation) -> int:
    _require_this_node(given)
    return leave(given.as_json)


def _nproc(given: Invocation) -> int:
    _require_this_node(given)
    if given.words not in ([], ["build"]):
        raise MosixError("usage", "Usage: mosctl nproc [build]", EXIT_USAGE)
    return nproc(given.as_json, for_build=bool(given.words))


def _slurm_config(given: Invocation) -> int:
    _require_this_node(given)
    return slurm_config(given.as_json)


def _slurm_update(given: Invocation) -> int:
    _require_this_node(given)
    return slurm_update(given.as_json)


def _doctor(given: Invocation) -> int:
    return doctor(node_number(given.words[0]) if given.words else given.node, given.as_json)


def _invite(given: Invocation) -> int:
    _require_this_node(given)
    return invite(given.words[0] if given.words else DEFAULT_VALIDITY, given.as_json)


def _join(given: Invocation) -> int:
    _require_this_node(given)
    return join(given.words, given.as_json, are_same_people=given.are_same_people)


def _remove(given: Invocation) -> int:
    _require_this_node(given)
    return remove(given.words, given.as_json)


def _require_this_node(given: Invocation) -> None:
    if given.node:
        raise MosixError("usage", "This command acts on the machine where it is run: leave out --node.", EXIT_USAGE)


def _key(given: Invocation) -> int:
    return key_command([*given.words, *(["--json"] if given.as_json else [])])
