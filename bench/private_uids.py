"""What a guest's private uid costs.

    python -m bench.private_uids [--rounds N] [--write]

Two hosts share one core, and take turns.  The second appears to have no user namespaces, so its guests keep their uid.
A move is that of awk in a loop, a placed start that of `true`, and a build the gcc runs of Lua, one after another.
Memory is the peak increase on the host for a move.  The figures are medians.  Needs root, gcc and an idle machine.
"""

import argparse
import contextlib
import os
import signal
import statistics
import time
from collections.abc import Callable
from functools import partial

from bench import move_cost, rig, start_cost
from bench.page import markdown_table, publish
from bench.projects import install_lua
from bench.spread_jobs import one_core_each
from migrated.linux.procfs import innermost_id
from omlab.node import Node
from omprotocol.control import request
from omprotocol.paths import Paths

_SETTINGS = f"{start_cost.SETTINGS}[accounts]\nsame_people = true\n"
_WITHOUT_NAMESPACES = "echo 0 >/tmp/zero; mount --bind /tmp/zero /proc/sys/user/max_user_namespaces"
_STARTS = 20
_CLEANUP_S = 0.1


def move_ms(home: Node, host: Node) -> float:
    """The time from the request of a move to its answer."""
    with move_cost.started(home, move_cost.jobs()["awk"], move_cost.FIRST_PID, is_plain=False) as job:
        order, began_s = {"pid": innermost_id(job), "to": host.number}, time.monotonic()
        request("migrate", order, timeout_s=rig.TIMEOUT_S, paths=Paths(run_dir=home.path_of("/run/openmosix")))
        took_s = time.monotonic() - began_s
        os.kill(job, signal.SIGTERM)
        host.wait_for(lambda: not any(move_cost.unified_group(host).rglob("openmosix-guest-*")), "the job's end")
        time.sleep(_CLEANUP_S)
        return 1e3 * took_s


def memory_mb(home: Node, host: Node) -> float:
    """What the host needs for a moved job, beyond the job's own memory."""
    with move_cost.started(home, move_cost.jobs()["awk"], move_cost.FIRST_PID, is_plain=False) as job:
        return move_cost.ours(home, host, job).host_mb


def compared(name: str, measure: Callable[[Node], float], hosts: list[Node], rounds: int) -> list[str]:
    """A row of the table.  A first round fills the caches, and is not counted."""
    taken = [{host: measure(host) for host in (hosts if turn % 2 else hosts[::-1])} for turn in range(rounds + 1)][1:]
    private, own = (statistics.median(one[host] for one in taken) for host in hosts)
    return [name, str(rounds), f"{private:.1f}", f"{own:.1f}", f"{private / own:.2f}"]


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.private_uids", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="of the build; the others have ten times as many")
    parser.add_argument("--write", action="store_true", help="renew the table in docs/dev/measurements.md")
    options = parser.parse_args()
    first, second = one_core_each(2)
    with rig.nodes_on([first, second, second]) as cluster, contextlib.ExitStack() as stack:
        home, *hosts = cluster.nodes.values()
        install_lua(home)
        hosts[1].run(["sh", "-c", _WITHOUT_NAMESPACES])
        stack.enter_context(rig.daemons(cluster, _SETTINGS))
        move_cost.prepare(cluster)
        row = partial(compared, hosts=hosts, rounds=10 * options.rounds)
        rows = [
            row("memory of a guest, MB", partial(memory_mb, home), rounds=options.rounds),
            row("move, ms", partial(move_ms, home)),
        ]
        starts = {host: stack.enter_context(start_cost.starts_on(home, host)) for host in hosts}
        trues, build = [["/usr/bin/true"]] * _STARTS, starts[hosts[0]].compilations()
        rows.append(row("placed start, ms", lambda host: 1e3 * starts[host].elapsed_s(trues) / _STARTS))
        rows.append(row("build, s", lambda host: starts[host].elapsed_s(build), rounds=options.rounds))
    table = markdown_table(["", "rounds", "private uid", "own uid", "ratio"], rows)
    publish("python -m bench.private_uids", table, writes=options.write)


if __name__ == "__main__":
    main()
