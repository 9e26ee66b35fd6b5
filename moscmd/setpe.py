"""The command `setpe`: checks, installs, shows and removes the static node map.

The options follow the original setpe. To install a map, it validates everything, writes the file, and reloads or starts
the daemon. If that last step fails, it restores the old file.
"""

import sys
from collections.abc import Sequence
from ipaddress import IPv4Address
from pathlib import Path

from moscmd.command import CommandParser, print_json, run
from moscmd.setpe_daemon import install, is_running, remove, running_map, start_daemon, stop_daemon, wait_for_number
from omprotocol.control import request
from omprotocol.errors import EXIT_FAILED, EXIT_OK, EXIT_USAGE, MosixError
from omprotocol.map_files import is_boot_link
from omprotocol.node_names import is_host, parse_number
from omprotocol.paths import Paths
from omprotocol.static_map import MAX_NODE, StaticMap, parse_map, render_map
from omprotocol.text_files import read_stream
from omprotocol.this_machine import find_own, resolve
from omprotocol.timeouts import scaled

OFF_TEXT = "OpenMosix is currently disabled"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; returns its exit status."""
    return run("setpe", _setpe, arguments)


def parser() -> CommandParser:
    """Build the argument parser of setpe."""
    arg_parser = CommandParser(
        "setpe",
        "Configure the nodes of the cluster from a map instead of finding them by multicast.",
        """setpe -w -f /etc/openmosix.map    check the map and use it
           setpe -c -f /etc/openmosix.map    only check it
           setpe -r                          show the map in use
           setpe -off                        stop openMosix and forget the map""",
    )
    arg_parser.add_argument("-w", dest="write", action="store_true", help="use a map, unless it renumbers this node")
    arg_parser.add_argument("-W", dest="force", action="store_true", help="use a map, even if it renumbers this node")
    arg_parser.add_argument(
        "-c", dest="check", action="store_true", help="only check a map; exit status 0 if it is good"
    )
    arg_parser.add_argument("-r", dest="show", action="store_true", help="show the map in use")
    arg_parser.add_argument("-off", dest="off", action="store_true", help="stop the daemon and forget the map")
    arg_parser.add_argument("--keep-map", action="store_true", help="with -off: keep a map that setpe has installed")
    arg_parser.add_argument(
        "-f",
        dest="file",
        metavar="FILE",
        help="the map (default: stdin), or where -r writes it (-: stdout)",
    )
    arg_parser.add_argument(
        "-p", dest="node", metavar="ID", help="this node's number, if the map has several of its addresses"
    )
    arg_parser.add_argument(
        "-g", dest="gateways", metavar="N", help="most gateways between two nodes (0-2); has no effect"
    )
    arg_parser.add_argument("-n", dest="network", metavar="inet", choices=("inet",), help="network family; only inet")
    return arg_parser


def _setpe(arguments: Sequence[str]) -> int:
    options = parser().parse_args(["-off" if word.lower() == "-off" else word for word in arguments])
    wanted = [options.write or options.force or options.check, options.show, options.off]
    if wanted.count(True) != 1:
        raise MosixError("usage", "exactly one of -w (or -W, -c), -r and -off is needed (see setpe --help)", EXIT_USAGE)
    if options.keep_map and not options.off:
        raise MosixError("usage", "--keep-map goes with -off only (see setpe --help)", EXIT_USAGE)
    if options.off:
        return _off(options.keep_map, options.json)
    if options.show:
        return _show(options.file, options.json)
    gateways = _number(options.gateways, "-g", 0, 2)
    table = _read(options.file)
    own, address, interface = find_own(table, _node_in(table, options.node))
    if not options.check:
        _install(table, own, interface, options.force)
        if gateways is not None:
            request("admin.set", {"name": "gateways", "value": gateways})
    if options.json:
        print_json(
            "setpe", {"node": own, "address": str(address), "total": table.total, "installed": not options.check}
        )
    return EXIT_OK


def _install(table: StaticMap, own: int, interface: str, may_renumber: bool) -> None:
    paths = Paths.from_environment()
    running = running_map()
    if running is not None and running["node"] not in (0, own) and not may_renumber:
        message = (
            f"This node is #{running['node']} now and would become #{own}: that restarts openMosix here. "
            "Use -W if that is wanted."
        )
        raise MosixError("renumber", message, EXIT_FAILED)
    if running is not None and not running.get("is_static", False) and not may_renumber:
        message = "The nodes are found by autodiscovery at present. Use -W to change over to the map."
        raise MosixError("discovery", message, EXIT_FAILED)
    restore = install(paths.map_file, render_map(table))
    try:
        if running is not None:
            request("reload", timeout_s=scaled(30))
        else:
            start_daemon(interface)
        wait_for_number(own)
    except MosixError as error:
        restore()
        raise MosixError(error.code, f"{error.message} - configuration restored!", error.exit_status) from None


def _off(keeps_map: bool, as_json: bool) -> int:
    was_running = is_running()
    paths = Paths.from_environment()
    if keeps_map and not is_boot_link(paths.map_file):
        stop_daemon(paths)
    else:
        remove(paths)
    if as_json:
        print_json("setpe", {"off": True, "was_running": was_running})
    return EXIT_OK


def _show(file: str | None, as_json: bool) -> int:
    running = running_map()
    if running is None or not running["node"]:
        if as_json:
            print_json("setpe", {"node": 0, "ranges": [], "aliases": []})
        else:
            print(OFF_TEXT)
        return EXIT_OK
    table: StaticMap = running["table"]
    if file is not None:
        _write(file, render_map(table))
        return EXIT_OK
    if as_json:
        ranges = [{"first": r.first, "last": r.last, "address": str(r.address)} for r in table.ranges]
        aliases = [{"node": a.node, "address": str(a.address)} for a in table.aliases]
        print_json("setpe", {"node": running["node"], "ranges": ranges, "aliases": aliases})
        return EXIT_OK
    print(f"This is OpenMosix node #{running['node']}")
    print("Network protocol: 2 (AF_INET)")
    for entry in table.ranges:
        print(f"OpenMosix range  {entry.first}-{entry.last}  begins at {entry.address}")
    for alias in table.aliases:
        print(f"Node {alias.node} has an alias: {alias.address}")
    also = f"; {len(table.aliases)} alias(es)" if table.aliases else ""
    print(f"Total configured: {table.total}{also}")
    return EXIT_OK


def _read(file: str | None) -> StaticMap:
    if file is None or file == "-":
        return parse_map(read_stream(sys.stdin.buffer, "standard input", "bad-map"), resolve, "standard input")
    with open(file, "rb") as stream:  # it may be a pipe
        return parse_map(read_stream(stream, file, "bad-map"), resolve, file)


def _write(file: str, text: str) -> None:
    if file == "-":
        sys.stdout.write(text)
    else:
        Path(file).write_text(text, encoding="ascii")


def _node_in(table: StaticMap, text: str | None) -> int | None:
    """Resolve the argument of -p to a node number. Uses the map, since the daemon may not be running yet."""
    if text is None:
        return None
    if is_host(text):
        address = resolve(text)
        node = table.node_at(IPv4Address(address)) if address is not None else None
    else:
        node = parse_number(text)
    if node is None or not 1 <= node <= MAX_NODE:
        message = f"-p takes a number within 1-{MAX_NODE}, or an address or host name in the map, not {text[:40]!r}"
        raise MosixError("usage", message, EXIT_USAGE)
    return node


def _number(text: str | None, option: str, low: int, high: int) -> int | None:
    if text is None:
        return None
    if not text.isascii() or not text.isdecimal() or len(text) > 6 or not low <= int(text) <= high:
        raise MosixError("usage", f"{option} takes a number within {low}-{high}, not {text[:40]!r}", EXIT_USAGE)
    return int(text)


if __name__ == "__main__":
    sys.exit(main())
