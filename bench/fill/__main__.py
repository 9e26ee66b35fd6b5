"""How long a pool takes until all processors of a wide cluster work for it, beside dask's start.

    python -m bench.fill [POOL...] [--uncompressed] [--write]
    python -m bench.fill [POOL...] --check NODESxCPUS [--write]

It measures the cost of one worker on two virtual nodes, and simulates wide clusters with that.  --check compares the
simulation with a real run on virtual nodes that claim so many processors.  Needs root, two idle cores and micromamba.
"""

import argparse

from bench import rig
from bench.fill import costs, real
from bench.fill.fill_job import STEPS
from bench.fill.model import Cost, PoolCosts, PoolStart, Shape
from bench.page import markdown_table, update_rows
from tests.support import toolsets

_COMMAND = "python -m bench.fill"
_RATES_MBIT, _NODES, _CPUS = (1000, 10_000), (4, 16), 16
_PLACED = "scikit-learn"
"""The pool whose workers begin with an exec."""


def _simulated_s(shape: Shape, unit: PoolCosts) -> float:
    return PoolStart(shape, unit).until_full().seconds


def _cells(cost: Cost) -> list[str]:
    return [*(f"{one:.2f}" for one in (cost.seconds, cost.home_s, cost.host_s)), f"{cost.sent_bytes / 1e6:.0f}"]


def _times(unit: PoolCosts, dask: costs.DaskCosts, mbit: float) -> list[str]:
    shapes = [Shape(nodes, _CPUS, mbit) for nodes in _NODES]
    return [f"{seconds:.0f}" for shape in shapes for seconds in (_simulated_s(shape, unit), dask.seconds(shape))]


def _placed_table(workers: costs.PlacedWorkers) -> str:
    heads = "pool", "workers on the host", "home's CPU, s", "host's CPU, s", "MB sent", "helpers' MB: home", "host"
    seconds = [f"{total / workers.count:.2f}" for total in (workers.home_s, workers.host_s)]
    sizes = workers.sent_bytes, workers.home_helpers_bytes, workers.host_helpers_bytes
    megabytes = [f"{total / workers.count / 1e6:.1f}" for total in sizes]
    return markdown_table(heads, [[_PLACED, str(workers.count), *seconds, *megabytes]])


def modelled(pools: list[str], *, compresses: bool) -> dict[str, str]:
    """The tables of the measured costs and of the modelled times, by their marks in the manual."""
    units, times, tables = [], [], {}
    for pool in pools:
        dask = costs.on_dask(pool)
        for mbit in _RATES_MBIT:
            unit, case = costs.moved(pool, mbit, compresses=compresses), [pool, f"{mbit // 1000}"]
            units.append([*case, *_cells(unit.further), f"{unit.first.sent_bytes / 1e6:.0f}"])
            times.append([*case, *_times(unit, dask, mbit)])
        if pool == _PLACED:
            unit, workers = costs.placed(pool, unit)
            tables[f"{_COMMAND} --write (placed)"] = _placed_table(workers)
            times += [[f"{pool}, placed", f"{mbit // 1000}", *_times(unit, dask, mbit)] for mbit in _RATES_MBIT]
    unit_heads = "seconds", "home's CPU, s", "host's CPU, s", "MB sent", "MB for a host's first"
    time_heads = [head for nodes in _NODES for head in (f"{nodes} × {_CPUS}", "dask")]
    return tables | {
        f"{_COMMAND} --write (costs)": markdown_table(["pool", "Gbit/s", *unit_heads], units),
        f"{_COMMAND} --write": markdown_table(["pool", "Gbit/s", *time_heads], times),
    }


def checked(pools: list[str], shape: Shape) -> str:
    """The table of the simulator's error."""
    rows = []
    for pool in pools:
        unit, real_s = costs.moved(pool, shape.mbit), real.seconds_until_full(pool, shape)
        model_s = _simulated_s(shape, unit)
        figures = f"{real_s:.0f}", f"{model_s:.0f}", f"{100 * (model_s / real_s - 1):+.0f} %"
        rows.append([pool, f"{shape.nodes} × {shape.cpus}", *figures])
    return markdown_table(["pool", "nodes", "real, s", "modelled, s", "error"], rows)


def _cluster(text: str) -> Shape:
    nodes, cpus = map(int, text.split("x"))
    if nodes < 2 or cpus < 1:
        raise argparse.ArgumentTypeError("this needs at least two nodes of one processor")
    return real.emulated(nodes, cpus, _RATES_MBIT[0])


def main() -> None:
    """Print the tables."""
    parser = argparse.ArgumentParser(prog=_COMMAND, description=__doc__.splitlines()[0])
    parser.add_argument("pools", nargs="*", metavar="POOL", help=f"of {', '.join(STEPS)} (default: all)")
    parser.add_argument("--check", type=_cluster, metavar="NODESxCPUS", help="compare with a real run, such as 4x4")
    parser.add_argument("--uncompressed", action="store_true", help="with compress_memory = false")
    parser.add_argument("--write", action="store_true", help="renew the tables in docs/dev/measurements.md")
    options = parser.parse_args()
    if unknown := set(options.pools) - set(STEPS):
        parser.error(f"there is no pool {min(unknown)}")
    if options.uncompressed and (options.write or options.check):
        parser.error("--uncompressed goes with neither --write nor --check")
    rig.require(parser, [])
    toolsets.install(toolsets.PYTHON)
    pools = options.pools or list(STEPS)
    if options.check:
        tables = {f"{_COMMAND} --check --write": checked(pools, options.check)}
    else:
        tables = modelled(pools, compresses=not options.uncompressed)
    for mark, table in tables.items():
        print(table, end="\n\n")
        if options.write:
            update_rows(mark, table, key_cells=2)


if __name__ == "__main__":
    main()
