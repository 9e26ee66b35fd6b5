"""How much faster a second machine makes everyday parallel work, with unchanged commands.

    python -m bench.speedup [--rounds N] [--only NAME]... [--rate MBIT] [--scale FACTOR] [--save FILE] [--plot FILE]
    python -m bench.speedup --load FILE... --plot FILE

Each workload runs on one node with one core, on two such nodes with the balancer, and on one node with both cores,
which is the limit.  distcc and GNU parallel over ssh do the same work on the two nodes where they can.  The rounds are
interleaved, every output is compared, and the table shows medians.  Needs root, two idle cores, and Debian's packages
that it names when they are missing.  Three rounds of everything take about 17 minutes.  A run without `--only` ends
with the table of `bench/tax.py`: what calls cost a process that is away.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from bench.speedup_report import ALONE, BALANCER, LIMIT, Result, Run, load, plot, save, table
from bench.speedup_workloads import DISTCC, FILES, PARALLEL, SSH_PORT, Workload, download_source, workloads
from bench.spread_jobs import Bench, one_core_each
from bench.tax import measure_tax
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER

PEER_PACKAGES = {DISTCC: ("distcc",), PARALLEL: ("parallel", "openssh-server", "openssh-client")}
_TIMEOUT_S = 600.0
_SETTLE_S = 0.5
"""After a run, so that the next does not begin with its load."""
_SSH_CONFIG = f"""\
Port {SSH_PORT}
IdentityFile {ORDINARY_HOME}/key
UserKnownHostsFile /dev/null
StrictHostKeyChecking no
LogLevel ERROR
"""


def run(node: Node, command: str, *, is_balanced: bool) -> Run:
    """Run a shell command as the ordinary user.  Raises if it fails."""
    node.run(["mosctl", "nostay" if is_balanced else "stay"])
    time.sleep(_SETTLE_S)
    moves, began = node.log().count("move.done "), time.monotonic()
    argv = ["bash", "-eo", "pipefail", "-c", command.replace("{work}", ORDINARY_HOME)]
    done = node.run(argv, user=ORDINARY_USER, directory=ORDINARY_HOME, timeout_s=_TIMEOUT_S)
    return Run(time.monotonic() - began, done.stdout, node.log().count("move.done ") - moves)


def measure(pair: Cluster, both_cores: Node, chosen: list[Workload], rounds: int) -> list[Result]:
    """Run all workloads by all methods, in interleaved rounds."""
    runs: dict[str, dict[str, list[Run]]] = {one.name: defaultdict(list) for one in chosen}
    for number in range(rounds):
        for one in chosen:
            methods = {ALONE: one.command, BALANCER: one.command, LIMIT: one.command} | one.peers
            for method in reversed(methods) if number % 2 else methods:
                node = both_cores if method == LIMIT else pair.nodes[1]
                runs[one.name][method].append(done := run(node, methods[method], is_balanced=method == BALANCER))
                print(f"round {number + 1}: {one.name}, {method}: {done.seconds:.1f} s", file=sys.stderr)
    return [Result(one.name, one.target, dict(runs[one.name])) for one in chosen]


def _install_files(nodes: list[Node], source: Path | None) -> None:
    contents = {name: text.encode() for name, text in (FILES | {"ssh_config": _SSH_CONFIG}).items()}
    if source is not None:
        contents["source.tar.gz"] = source.read_bytes()
    for node in nodes:
        for name, data in contents.items():
            node.run(["sh", "-c", f"cat >{name}"], user=ORDINARY_USER, directory=ORDINARY_HOME, data=data)


def _start_peers(pair: Cluster, peers: set[str]) -> None:
    """Start their servers on node 2.  They end with the cluster."""
    home, host = pair.nodes[1], pair.nodes[2]

    def as_user(node: Node, command: str, data: bytes = b"") -> str:
        return node.run(["sh", "-ec", command], user=ORDINARY_USER, directory=ORDINARY_HOME, data=data).stdout

    if DISTCC in peers:
        as_user(host, "distccd --daemon --allow 10.77.0.1 --jobs 2 --log-file distccd.log")
    if PARALLEL in peers:
        public_key = as_user(home, "ssh-keygen -q -t ed25519 -N '' -f key; cat key.pub")
        options = f"-h $PWD/host_key -p {SSH_PORT} -oAuthorizedKeysFile=$PWD/keys -oStrictModes=no -oPidFile=none"
        server = f"cat >keys; ssh-keygen -q -t ed25519 -N '' -f host_key; /usr/sbin/sshd -f /dev/null {options}"
        as_user(host, server, public_key.encode())


def _missing(packages: set[str]) -> list[str]:
    def is_installed(name: str) -> bool:
        query = ["dpkg-query", "--show", "--showformat=${db:Status-Status}", name]
        return subprocess.run(query, capture_output=True, text=True, check=False).stdout == "installed"

    return sorted(name for name in packages if not is_installed(name))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench.speedup", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--only", action="append", metavar="NAME", help="workloads whose names begin so; repeatable")
    parser.add_argument("--rate", type=float, metavar="MBIT", help="limit the link between the nodes, such as 1000")
    parser.add_argument("--scale", type=float, default=1.0, help="multiply the amount of work (default: 1)")
    parser.add_argument("--all-tools", action="store_true", help="run GNU parallel for all job lengths, not only 0.5 s")
    parser.add_argument("--save", type=Path, metavar="FILE.json", help="write every run's time and output")
    parser.add_argument(
        "--load", type=Path, action="append", metavar="FILE.json", help="run nothing, use saved results; repeatable"
    )
    parser.add_argument("--plot", type=Path, metavar="FILE.svg", help="draw the speed-ups")
    return parser


def _benchmark(parser: argparse.ArgumentParser, options: argparse.Namespace) -> list[Result]:
    if options.rounds < 1 or options.scale < 0.1 or (options.rate is not None and options.rate <= 0):
        parser.error("--rounds must be at least 1, --scale at least 0.1, and --rate above 0")
    if os.geteuid() != 0 or len(os.sched_getaffinity(0)) < 2 or not shutil.which("dpkg-query"):
        parser.error("this needs root and two cores, on Debian")
    known = workloads(options.scale, options.all_tools)
    chosen = [one for one in known if one.name.startswith(tuple(options.only or [""]))]
    if not chosen:
        parser.error(f"no such workload; there are {', '.join(one.name for one in known)}")
    peers = {peer for one in chosen for peer in one.peers}
    packages = {name for one in chosen for name in one.needs} | {name for peer in peers for name in PEER_PACKAGES[peer]}
    if missing := _missing(packages):
        parser.error(f"first run: apt-get install {' '.join(missing)}")
    source = download_source(Path("build/speedup")) if DISTCC in peers else None

    cores = one_core_each(2)
    with contextlib.ExitStack() as stack:
        pair = stack.enter_context(Cluster(2, quota_percent=100, cores=cores))
        single = stack.enter_context(Cluster(1, name=f"{pair.name}-limit", cores=[",".join(cores)])).nodes[1]
        Bench(pair, [1, 1], 100)  # waits until the nodes know each other, and gives them the same speed
        if options.rate is not None:
            pair.nodes[2].limit_rate(options.rate)
        _install_files([*pair.nodes.values(), single], source)
        _start_peers(pair, peers)
        return measure(pair, single, chosen, options.rounds)


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the table.  The exit status is 1 if two runs of a workload gave different results."""
    parser = _parser()
    options = parser.parse_args(arguments)
    for path in filter(None, (options.save, options.plot)):
        if path.is_dir() or not os.access(path.parent, os.W_OK):
            parser.error(f"cannot write {path}")
    try:
        results = load(options.load or [])
    except (OSError, ValueError) as error:
        parser.error(str(error))
    if not options.load:
        results = _benchmark(parser, options)
    print(table(results))
    if options.save:
        save(results, options.save)
    if options.plot:
        options.plot.write_text(plot(results))
    if not (options.load or options.only):
        print(f"\n{measure_tax(options.rounds, options.scale, options.rate)}")
    if differing := [one.name for one in results if not one.is_consistent]:
        print(f"Different results in: {', '.join(differing)}.", file=sys.stderr)
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
