"""The command `mosrun`: runs a program with openMosix settings, optionally on a chosen node.

mosrun applies the settings to its own process and then execs the program. The daemon stores settings by PID, which exec
preserves. The daemon starts the program on the chosen node, or else moves it there after its start. Without a daemon,
the program simply runs locally.
"""

import contextlib
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from moscmd.command import CommandParser, run
from moscmd.mosctl.request import problems_of_nodes
from moscmd.mosrun_options import EXIT_OWN_FAULT, Wishes, near_option, parse_wishes, with_action_first
from moscmd.mpi_ranks import tcp_variables
from moscmd.no_io_uring import preload
from moscmd.node_argument import FORMS, node_number
from moscmd.placement_watch import warn, watch_placement
from moscmd.wide import WIDE_VARIABLE, widen
from omprotocol.at_home import NotAtHome, come_home, require_home
from omprotocol.control import request
from omprotocol.errors import EXIT_NO_DAEMON, OTHER_PID_NAMESPACE, MosixError
from omprotocol.job_mark import INEXACT_RECOVERY_VARIABLE, JOB_VARIABLE, NO_RECOVERY_VARIABLE
from omprotocol.known_programs import profile_of
from omprotocol.portable import portable_variables
from omprotocol.timeouts import scaled
lazy from moscmd.checkpoints.options import list_jobs, save_own_program, use_checkpoint
lazy from moscmd.portable_java import wrap_java

EXIT_CANNOT_EXECUTE = 126
EXIT_NOT_FOUND = 127
ANSWER_S = scaled(10.0)
FIRST_LINE_BYTES = 256
BLOCK = 16
UP = 2


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; returns only when the program could not be started."""
    return run("mosrun", _mosrun, arguments)


def parser() -> CommandParser:
    """Build the parser for --help and the man page. The arguments are actually parsed by `mosrun_options`."""
    arg_parser = CommandParser(
        "mosrun",
        "Run a program with openMosix settings. Its exit status is the program's; 125 to 127 are mosrun's own.",
        """mosrun --wide ninja        with as many jobs as the cluster can take
           mosrun -l make -j8         free to migrate
           mosrun --checkpoint a sim  saved to the file a every hour; outlives a reboot
           mosrun --restart a         continue from that file
           mosrun -3 simulate         on node 3, locked there
           mosrun -j1-4,7 simulate    on one of nodes 1, 2, 3, 4 and 7""",
        has_json=False,
    )
    arg_parser.usage = (
        "mosrun [--wide|-l|-NODE] [--checkpoint FILE [--every DURATION]] [OPTION ...] PROGRAM [ARG ...]\n"
        "       mosrun --restart FILE [--force] [--new-input] [--put-back|--leave-missing]\n"
        "              [--every DURATION] [--json]\n"
        "       mosrun --inspect FILE [--json]\n"
        "       mosrun --list [--json]"
    )
    arg_parser.conflict_handler = "resolve"  # as in openMosix, -h means "home", not "help"
    spread = arg_parser.add_argument_group(
        "use the cluster", "Plain mosrun, and --checkpoint without -l or --wide, lock the program where it starts."
    )
    spread.add_argument(
        "--wide", action="store_true", help="let nproc, ninja, process pools and the like count the cluster; implies -l"
    )
    spread.add_argument("-l", action="store_true", help="unlock: may migrate automatically")
    spread.add_argument("-L", action="store_true", help="lock: does not migrate automatically")
    spread.add_argument("-k", action="store_true", help="keep the caller's lock")
    saving = arg_parser.add_argument_group("save and restart")
    saving.add_argument(
        "--checkpoint", metavar="FILE", help="save the program to this new file, periodically and at a shutdown"
    )
    saving.add_argument(
        "--every", metavar="DURATION", help="the time between two saves, such as 600 or 10m; 1h by default"
    )
    saving.add_argument("--own-tmpdir", action="store_true", help="give it a TMPDIR that --force can roll back")
    saving.add_argument("--restart", metavar="FILE", help="resume from a checkpoint, if that is exact")
    saving.add_argument(
        "--force", action="store_true", help="restart even if the job has run on, and roll its files back"
    )
    saving.add_argument("--new-input", action="store_true", help="restart a job that was reading a pipe from outside")
    saving.add_argument("--put-back", action="store_true", help="restart, and put back missing temporary files")
    saving.add_argument("--leave-missing", action="store_true", help="restart without missing temporary files")
    saving.add_argument(
        "--inspect", metavar="FILE", help="show what a checkpoint holds, and whether it can be restarted"
    )
    saving.add_argument("--list", action="store_true", help="list your jobs of --checkpoint, also interrupted ones")
    saving.add_argument("--json", action="store_true", help="answer in JSON; on standard error for saves and restarts")
    place = arg_parser.add_argument_group("choose a node (in at most one way)")
    place.add_argument("-NODE", action="store_true", help="start on this node; fails when it is down, unless -F")
    place.add_argument("--node", metavar="NODE", help=f"the same; NODE is a {FORMS}")
    place.add_argument("-j", metavar="LIST", help="start on one of a list such as -j1-3,7,alpha, chosen at random")
    place.add_argument("-h", action="store_true", help="start on the home node")
    place.add_argument("-F", action="store_true", help="when the node is unavailable, warn and run at home")
    more = arg_parser.add_argument_group("let more programs move")
    more.add_argument("--mpi", action="store_true", help="for mpirun: let its ranks migrate separately; implies -l")
    more.add_argument(
        "--no-io-uring", action="store_true", help="let Node.js and Julia migrate; implies -l unless a node is given"
    )
    more.add_argument(
        "--portable", action="store_true", help="hide AVX-512, to use more nodes; implies -l unless a node is given"
    )
    loss = arg_parser.add_argument_group("if a host is lost")
    loss.add_argument("--no-recovery", action="store_true", help="take no recovery points, and never hold its output")
    loss.add_argument(
        "--inexact-recovery", action="store_true", help="recover it even if lines come twice, or others have read them"
    )
    other = arg_parser.add_argument_group("rarely needed")
    other.add_argument("-c", action="store_true", help="a CPU job: the balancer ignores its I/O")
    other.add_argument("-i", action="store_true", help="an I/O job: the balancer ignores its CPU use")
    other.add_argument("-n", action="store_true", help="no decay: the balancer never forgets past CPU and I/O use")
    other.add_argument("-s", action="store_true", help="slow decay: for a program that behaves steadily")
    other.add_argument("-f", action="store_true", help="fast decay: for a program that changes its behaviour often")
    other.add_argument("-d", metavar="RATE", help="custom decay: keep RATE thousandths (0-1000) every -t seconds")
    other.add_argument("-t", metavar="DURATION", help="custom decay: its interval (1-65535 s)")
    other.add_argument("-e", action="store_true", help="the decay setting ends when the program execs another")
    other.add_argument("-E", action="store_true", help="the decay setting survives every exec")
    other.add_argument("-r", action="store_true", help="children do not inherit the decay setting")
    other.add_argument("-R", action="store_true", help="children inherit the decay setting")
    other.add_argument("-z", action="store_true", help="the argument after program becomes its argv[0]")
    return arg_parser


def _mosrun(arguments: Sequence[str]) -> int:
    if arguments and arguments[0] in ("--help", "--version"):
        parser().parse_args(arguments)
        return EXIT_OWN_FAULT
    arguments = with_action_first(arguments)
    if arguments and arguments[0] in ("--restart", "--inspect", "--list"):
        return list_jobs(arguments) if arguments[0] == "--list" else use_checkpoint(arguments)
    options = parse_wishes(list(arguments))
    _restore_locale()
    if options.checkpoint is not None:
        save_own_program(
            options.program,
            options.checkpoint,
            options.every_s,
            has_own_tmpdir=options.has_own_tmpdir,
            as_json=options.as_json,
        )
    if options.is_mpi:
        os.environ.update(tcp_variables(options.program, os.environ))
    if not options.has_io_uring:
        preload()
    if not options.has_recovery:
        os.environ[NO_RECOVERY_VARIABLE] = "1"
    if options.may_be_inexact:
        os.environ[INEXACT_RECOVERY_VARIABLE] = "1"
    if options.is_portable and " avx2" in Path("/proc/cpuinfo").read_text():
        os.environ.update(portable_variables(os.environ))
        wrap_java(options.program)
    if options.lock or options.is_wide:
        os.environ.pop(WIDE_VARIABLE, None)  # the count of an enclosing --wide does not hold for this program
    try:
        require_home()
        _prepare(options)
    except NotAtHome as error:
        warn(f"the program runs where its caller is, without these settings. {error.message}")
    except MosixError as error:
        if error.exit_status != EXIT_NO_DAEMON and error.code != OTHER_PID_NAMESPACE:
            raise MosixError(error.code, error.message, EXIT_OWN_FAULT) from None
        if options.names_a_node or error.code == OTHER_PID_NAMESPACE:
            warn(f"the program runs at home. {error.message}")
        elif options.is_wide:
            warn(f"--wide counts only this node. {error.message}")
    return _exec_program(options)


def _restore_locale() -> None:
    """In the C locale, Python sets LC_CTYPE at its start (PEP 538).  The program must get the caller's."""
    if "LC_CTYPE" in os.environ:
        with contextlib.suppress(OSError):  # a sandbox without /proc
            given = Path("/proc/self/environ").read_bytes().split(b"\0")
            del os.environ["LC_CTYPE"]
            os.environb.update(entry.partition(b"=")[::2] for entry in given if entry.startswith(b"LC_CTYPE="))


def _prepare(options: Wishes) -> None:
    node = _choose(options)
    settings = _settings(options)
    if settings:
        _request_for_self("process.set", set=settings, cantmove=False)
        os.environ[JOB_VARIABLE] = str(os.getpid())
    if options.is_wide:
        widen(options.program)
    if node is not None:
        _request_for_self("process.place", to=node, program=_loaded_file(options.program[0]))
        watch_placement(node)
    elif options.lock is False and not (options.is_home or _starts_others(options)):
        _request_for_self("process.place", to="balance")


def _request_for_self(verb: str, **arguments: object) -> None:
    """This process can be moved at any moment, and the daemon would then take a shim for the caller."""
    come_home.cache_clear()
    require_home()
    request(verb, {"pid": os.getpid(), **arguments}, timeout_s=ANSWER_S)


def _starts_others(options: Wishes) -> bool:
    """Such a program stays at home, where its children can leave one by one."""
    return options.is_mpi or options.is_wide or not profile_of(options.program[0]).can_be_learned


def _loaded_file(program: str) -> str:
    """The file that an exec of `program` loads: for a script, its interpreter. Empty if unknown."""
    for directory in [""] if "/" in program else os.get_exec_path():
        path = os.path.join(directory, program)
        with contextlib.suppress(OSError, ValueError):
            if os.path.isfile(path) and os.access(path, os.X_OK):
                with open(path, "rb") as file:
                    line = file.readline(FIRST_LINE_BYTES)
                words = line[2:].split() if line.startswith(b"#!") else []
                return os.path.realpath(os.fsdecode(words[0]) if words else path)
    return ""


def _choose(options: Wishes) -> int | None:
    """Pick the node to start on. Returns None for this node."""
    if not options.names_a_node:
        return None
    table = request("node.table", timeout_s=ANSWER_S)
    rows = {row["node"]: row for row in table["nodes"]}
    nodes, refusals = list(options.nodes), []
    for host in options.hosts:
        try:
            nodes.append(node_number(host))
        except MosixError as error:
            if (hint := near_option(f"-{host}")) and not options.is_forced and len(options.hosts) == 1 and not nodes:
                raise MosixError("no-node", f"No node is called {host}, so the program was not started{hint}") from None
            refusals.append(error.message)
    candidates, problems = [], problems_of_nodes()
    for node in nodes:
        if node != table["node"] and (why := _unavailable(rows.get(node), problems.get(node, ""))):
            refusals.append(f"node {node} {why}")
        else:
            candidates.append(node)
    if candidates:
        chosen = candidates[int.from_bytes(os.urandom(4)) % len(candidates)]
        return chosen if chosen != table["node"] else None
    why = "; ".join(refusals[:4]) + ("; ..." if len(refusals) > 4 else "")
    if not options.is_forced:
        raise MosixError("no-node", f"Migration Failed: {why}. The program was not started; -F runs it here.")
    warn(f"the program runs at home: {why}.")
    return None


def _unavailable(row: dict[str, Any] | None, problem: str) -> str:
    if row is None:
        return "is not in the cluster"
    if not row["up"]:
        return "is down"
    if problem:
        return f"cannot take guests: {problem.rstrip('.')}"
    return "accepts no guests" if row["status"] & BLOCK else ""


def _settings(options: Wishes) -> dict[str, Any]:
    settings: dict[str, Any] = {}
    if options.decay == "own":
        now = {"own_rate": 975, "own_interval_s": 2}
        if options.rate is None or options.interval_s is None:
            now = request("process.get", {"pid": os.getpid()}, timeout_s=ANSWER_S)
        rate = now["own_rate"] if options.rate is None else options.rate
        interval_s = now["own_interval_s"] if options.interval_s is None else options.interval_s
        settings["own"] = [rate, interval_s]
    elif options.decay == "none":
        settings["own"] = [1000, 1]
    elif options.decay is not None:
        settings[options.decay] = 1
    if settings or options.survives_exec is not None or options.is_inherited is not None:
        narrow = options.survives_exec is not None or options.is_inherited is not None
        settings["exec"] = int(options.survives_exec is not False)
        settings["inherit"] = int(options.is_inherited is not False)
        settings["execonce"] = int(narrow)
    if options.lock is not None:
        settings["lock"] = int(options.lock)
    return settings


def _exec_program(options: Wishes) -> int:
    # Python ignores these two signals, and exec would pass that on to the program.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    program = options.program[0]
    argv = [options.argv0 if options.argv0 is not None else program, *options.program[1:]]
    sys.stdout.flush()
    try:
        os.execvp(program, argv)
    except FileNotFoundError:
        raise MosixError("not-found", f"exec: {program}: not found", EXIT_NOT_FOUND) from None
    except OSError as error:
        raise MosixError("exec", f"exec: {program}: {error.strerror}", EXIT_CANNOT_EXECUTE) from None
    except ValueError as error:
        raise MosixError("exec", f"exec: {program}: {error}", EXIT_CANNOT_EXECUTE) from None


if __name__ == "__main__":
    sys.exit(main())
