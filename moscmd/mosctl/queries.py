"""The queries of `mosctl`: load, speed, status, memory, decay, tuning and node names.

The output follows the original mosctl. A query about another node is answered by that node, or fails with "no
response".
"""

import sys
from typing import Any

from moscmd.command import print_json, printable
from moscmd.mosctl.processor_speeds import nearest
from moscmd.mosctl.request import admin_request, ask_problems, facts_of, problems_of_nodes
from moscmd.node_argument import node_number
from omprotocol.control import request
from omprotocol.errors import EXIT_FAILED, EXIT_OK, MosixError
from omprotocol.node_names import parse_number

UP = 2
FLAGS = (("stay", 4), ("lstay", 8), ("block", 16), ("quiet", 32), ("nomfs", 64), ("stopped", 128))
OVERHEAD_LABELS = (
    "Home-node overhead in processing a demand-page",
    "Remote overhead in processing a demand-page",
    "Home-node overhead in processing a system call",
    "Remote overhead in processing a system call",
    "Basic home-node overhead for reading data",
    "Home-node overhead per 1KB read",
    "Basic remote overhead for reading data",
    "Remote overhead per 1KB read",
    "Basic home-node overhead for writing data",
    "Home-node overhead per 1KB written",
    "Basic remote overhead for writing data",
    "Remote overhead per 1KB written",
    "Migration time of an empty process",
    "Extra migration time per dirty page",
)


def query(name: str, node: int, as_json: bool) -> int:
    """Run the query subcommand `name` for a node and print the answer. Raises MosixError."""
    if name in ("status", "isup"):
        return _print_status(name, node, as_json)
    facts = facts_of(node)
    if as_json:
        print_json(name, facts | {"node": node})
    elif name == "getload":
        print(f"load={facts['load']}")
    elif name == "getspeed":
        print(f"speed={facts['speed']}{_guess(facts['speed'], node)}.")
    elif name == "getmem":
        print(f"free memory = {facts['mem']} of {facts['tmem']}")
    elif name == "getfree":
        print(f"raw free memory = {facts['rmem']} of {facts['tmem']}")
    else:
        several = f" (of {100 * facts['cpus']}%)" if facts["cpus"] > 1 else ""
        print(f"Utilizability = {facts['util']}%{several}")
    return EXIT_OK


def getyard(node: int, as_json: bool) -> int:
    """Print the yardstick, the processor speed to which loads are normalised. Raises MosixError."""
    speed = admin_request("admin.get", node)["settings"]["sspeed"]
    if as_json:
        print_json("getyard", {"yardstick": speed})
        return EXIT_OK
    print(f"Yardstick speed currently set to {speed}{yardstick_guess(speed)}.")
    return EXIT_OK


def yardstick_guess(speed: int) -> str:
    """Return a remark that names the processor closest to `speed`, or "" if none is close."""
    named = nearest(speed)
    return f" ({'matching' if named[1] else 'probably'} a {named[0]} processor)" if named else ""


def getdecay(node: int, as_json: bool) -> int:
    """Print the decay settings for process statistics. Raises MosixError."""
    settings = admin_request("admin.get", node)["settings"]
    interval, slow, fast = (settings[name] for name in ("decayinterval", "slowdecay", "fastdecay"))
    if as_json:
        print_json("getdecay", {"interval_s": interval, "slow": slow, "fast": fast})
        return EXIT_OK
    unit = "second" if interval == 1 else "seconds"
    print(f"Decaying statistics of active processes occurs every {interval} {unit}.")
    print(f"Slow decay leaves {slow}/1000.")
    print(f"Fast decay leaves {fast}/1000.")
    return EXIT_OK


def gettune(node: int, as_json: bool) -> int:
    """Print openMosix's overhead parameters, in microseconds. Raises MosixError."""
    overheads = admin_request("admin.get", node)["settings"]["overheads"]
    if as_json:
        print_json("gettune", {"overheads_us": overheads})
        return EXIT_OK
    print("Overheads in microseconds on a standard processor")
    print("(applies to all openMosix nodes):")
    for label, value in zip(OVERHEAD_LABELS, overheads, strict=True):
        print(f"\t{label:<47s} = {value}")
    print("These values have no effect: the balancer measures what a move costs.")
    return EXIT_OK


def whois(who: str | None, as_json: bool) -> int:
    """Print this node's number, a node's address, or the node number of an address or host. Raises MosixError."""
    if who is None:
        answer = request("node.whois", {})
        text = f"This is openMosix #{answer['node']}"
    elif parse_number(who) is not None:
        answer = request("node.whois", {"node": node_number(who)})
        text = str(answer["address"])
    else:
        answer = _whois_host(who)
        text = f"{who} is openMosix #{answer['node']}"
    if as_json:
        print_json("whois", answer)
    else:
        print(text)
    return EXIT_OK


def _whois_host(who: str) -> dict[str, Any]:
    try:
        return request("node.whois", {"node": node_number(who)})
    except MosixError as error:
        if error.code not in ("no-such-host", "improper-value"):
            raise
        raise MosixError("no-such-host", f"{who}: No Such Host-Name", EXIT_FAILED) from None


def _print_status(name: str, node: int, as_json: bool) -> int:
    status, no_response = 0, None
    try:
        status = facts_of(node)["status"]
    except MosixError as error:
        if error.code != "no-response":
            raise
        no_response = error
    is_up = bool(status & UP)
    words = [flag for flag, bit in FLAGS if status & bit]
    # A node that is drained, or lent and in use, has no status bit of its own, but sets that of "block".
    why_blocked = admin_request("admin.get", node) if name == "status" and "block" in words else {}
    if why_blocked and why_blocked["settings"]["drain"]:
        words.append("drain")
    owner_active = why_blocked.get("owner_active", False)
    problem = problems_of_nodes().get(node, "") if name == "status" and is_up else ""
    reload_error = ask_problems().get("reload_error", "") if name == "status" and node == 0 else ""
    if as_json:
        data: dict[str, Any] = {"node": node, "up": is_up, "answered": no_response is None, "flags": words}
        if name == "status":
            data |= {"problem": problem, "owner_active": owner_active}
        if name == "status" and node == 0:
            data |= {"daemon": request("status"), "reload_error": reload_error}
        print_json(name, data)
    elif name == "status":
        unable = f", but cannot take guests: {printable(problem).rstrip('.')}" if problem else ""
        print(",".join(["up" if is_up else "down", *words]) + unable + ".")
        if owner_active:
            print("Takes no guests now: its owner is using it ([balancing] lend).")
        if reload_error:
            print(f"The last reload has failed, so the earlier settings are in force: {printable(reload_error)}")
    elif no_response is None:
        print("yes" if is_up else "no")
    else:
        sys.stderr.write("no (it seems)\n")
        return no_response.exit_status
    return EXIT_OK


def _guess(speed: int, node: int) -> str:
    named = nearest(speed) if node == 0 else None
    return "" if named is None else f" ({'' if named[1] else 'close to '}{named[0]})"
