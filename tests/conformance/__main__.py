"""`python -m tests.conformance`: run the rows on a virtual cluster and print (or write) the table."""

import argparse
import contextlib
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby
from pathlib import Path

from omlab.cluster import Cluster
from omlab.kernel import reset_ignored_internal_signals
from tests.conformance.conversation import WAYS, Run, Verdict, install
from tests.conformance.losses import KILLED, LOSS, MODES, RECOVERED, RecoveryRun
from tests.conformance.old_kernel import oldest_kernel
from tests.conformance.placed import run_placed
from tests.conformance.protocol import PLACED
from tests.conformance.rows import GROUPS, Row, all_rows, build, chosen
from tests.conformance.table import write_table
from tests.support.clusters import start_daemons, wait_for_map
from tests.support.placed_lab import placed_lab
from tests.support.recovery_lab import FREQUENT
from tests.support.unequal_processors import start_daemon_that_has

BUILD = Path("build/conformance")


def main() -> int:
    """Run what was asked for; the status is 1 when a row failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.conformance", description=__doc__)
    parser.add_argument("--row", action="append", default=[], metavar="GROUP[/NAME]", help="only these (repeatable)")
    parser.add_argument("--way", action="append", default=[], choices=[*WAYS, PLACED], help="only these ways")
    parser.add_argument("--mode", choices=MODES, help="in place of the ways: with frequent recovery points, or a loss")
    parser.add_argument("--jobs", type=int, default=2, help="rows at a time (default: 2)")
    parser.add_argument("--write", action="store_true", help="update docs/conformance.md with these rows")
    parser.add_argument("--list", action="store_true", help="list the rows")
    parser.add_argument("--logs", action="store_true", help="print the daemons' logs at the end")
    parser.add_argument("--name", default="conf", help="name of the virtual cluster")
    parser.add_argument("--oldest-kernel", action="store_true", help="switch off every feature that Linux 6.1 lacks")
    parser.add_argument("--unequal", action="store_true", help="announce unequal processors, so that jobs are traced")
    options = parser.parse_args()
    if options.mode and (options.way or options.write):
        parser.error("--mode goes with neither --way nor --write")
    build(BUILD)
    known = all_rows(BUILD)
    rows = chosen(known, options.row)
    if options.list:
        for group, members in groupby(rows, lambda row: row.group):
            print(f"{group}: {GROUPS[group]}")
            for row in members:
                print(f"  {row.title:32} {row.holds}")
        return 0
    reset_ignored_internal_signals()
    ways = [options.mode] if options.mode else options.way or [*WAYS, PLACED]
    verdicts: dict[Row, dict[str, Verdict]] = {row: {} for row in rows}
    for some in filter(None, ([way for way in ways if way != PLACED], [way for way in ways if way == PLACED])):
        how = {"logs": options.logs, "is_oldest": options.oldest_kernel, "is_unequal": options.unequal}
        found = run(rows, some, options.name, options.jobs, **how)
        for row in rows:
            verdicts[row] |= found[row]
    if options.write:
        write_table(known, verdicts)
    counts = {word: sum(v.result == word for found in verdicts.values() for v in found.values()) for word in WORDS}
    print(", ".join(f"{count} {word}" for word, count in counts.items() if count or word != KILLED))
    if options.mode == LOSS:
        print(f"{sum(found[LOSS].place == RECOVERED for found in verdicts.values())} of them were recovered")
    for row, found in verdicts.items():
        if any(verdict.result == "fail" for verdict in found.values()):
            print(f"failed: {row.title}")
    return 1 if counts["fail"] else 0


WORDS = ("pass", "refused", KILLED, "fail")


def run(
    rows: list[Row],
    ways: list[str],
    name: str,
    jobs: int,
    *,
    logs: bool = False,
    is_oldest: bool = False,
    is_unequal: bool = False,
) -> dict[Row, dict[str, Verdict]]:
    """Run every row in every way on one cluster.  PLACED and the MODES must each be the only way.  Blocks."""
    verdicts: dict[Row, dict[str, Verdict]] = {row: {} for row in rows}
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(placed_lab(name, "accept_root = true\n")) if ways == [PLACED] else None
        settings = FREQUENT if ways[0] in MODES else ""
        cluster = lab.cluster if lab else stack.enter_context(_moving_cluster(name, settings, is_unequal))
        install(cluster.nodes[1], BUILD)

        def one(row: Row) -> Row:
            for way in ways:
                runner = RecoveryRun if way in MODES else Run
                verdicts[row][way] = run_placed(lab, row) if lab else runner(cluster, row, way).verdict()
            return row

        began = time.monotonic()
        with oldest_kernel(cluster.nodes.values() if is_oldest else []), ThreadPoolExecutor(jobs) as pool:
            for row in pool.map(one, rows):
                _print(row, verdicts[row], time.monotonic() - began)
        if logs:
            print(cluster.logs())
    return verdicts


@contextlib.contextmanager
def _moving_cluster(name: str, settings: str, is_unequal: bool) -> Iterator[Cluster]:
    """`settings`: for the section [migration] at home."""
    with Cluster(4, name=name, start_daemon=False) as cluster:
        with cluster.nodes[1].path_of("/etc/openmosix/openmosix.toml").open("a") as config:
            config.write(f"[migration]\n{settings}")
        if is_unequal:
            for node in cluster.nodes.values():
                start_daemon_that_has(node, *(["sm3"], ["sm4"], ["sm3", "sm4"])[node.number % 3])
            for node in cluster.nodes.values():
                node.wait_for_daemon()
        else:
            start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        for node in cluster.nodes.values():
            node.run(["mosctl", "stay"])  # only what the runner asks for is moved
        yield cluster


def _print(row: Row, found: dict[str, Verdict], seconds: float) -> None:
    words = " ".join(f"{found[way].result:8}{found[way].place}" for way in found)
    print(f"{seconds:5.0f} {row.title:32} {words}", flush=True)
    for text in dict.fromkeys(f"{verdict.result}: {verdict.text}" for verdict in found.values() if verdict.text):
        ways = [way for way, verdict in found.items() if f"{verdict.result}: {verdict.text}" == text]
        print(f"        {text}  [{'; '.join(ways)}]", flush=True)


if __name__ == "__main__":
    sys.exit(main())
