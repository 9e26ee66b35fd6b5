"""Runs an entry of the scorecard once, in a new virtual cluster, so that no run profits or suffers from another."""

import contextlib
import json
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from bench import rig
from bench.own_work import start_accounting, timed
from bench.scorecard.entries import Entry
from bench.scorecard.report import ALONE, LIMIT, OURS, ScoredRun, main_cause
from bench.spread_jobs import one_core_each
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME
from tests.support import toolsets

_PROGRAMS = Path(__file__).resolve().with_name("programs")


@dataclass(frozen=True)
class RunSettings:
    """What all runs of a scorecard have in common. `config` is the text of openmosix.toml."""

    tasks: int
    is_timed: bool
    is_gigabit: bool
    has_same_usr: bool
    config: str
    is_desk: bool


def run_once(entry: Entry, method: str, settings: RunSettings, log: Path) -> ScoredRun:
    """Run the command by one method. `log` gets its output, the report of mostime and the daemons' logs."""
    both, is_ours = one_core_each(2), method == OURS
    cores = {ALONE: both[:1], OURS: both, LIMIT: [",".join(both)]}[method]
    variables = f"export TASKS={settings.tasks}" + (f" PATH={entry.tools.prefix}/bin:$PATH" if entry.tools else "")
    different_usr = is_ours and not settings.has_same_usr
    with rig.nodes_on(
        cores, different_usr=different_usr, has_precedence=settings.is_timed, desk=settings.is_desk
    ) as cluster:
        home, *_ = nodes = list(cluster.nodes.values())
        toolsets.mount(home)
        if entry.install:
            entry.install(home)
        rig.shell(home, f"{variables}; cp -r {_PROGRAMS}/. .; {entry.prepare}")
        for node in nodes:
            start_accounting(node)
        if settings.is_gigabit:
            rig.use_gigabit_links(cluster)
        with rig.daemons(cluster, settings.config) if is_ours else contextlib.nullcontext():
            try:
                return _measure(nodes, entry, variables)
            except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
                print(f"{entry.name} has failed; see {log}. {error}\n{error.output}", file=sys.stderr)
                return ScoredRun(0.0, "")
            finally:
                files = (home.path_of(f"{ORDINARY_HOME}/{name}") for name in ("output", "errors", "mostime.json"))
                texts = [file.read_text(errors="replace") for file in files if file.exists()]
                log.write_text("\n".join([*texts, *map(Node.log, nodes)]))


def _measure(nodes: list[Node], entry: Entry, variables: str) -> ScoredRun:
    home, *hosts = nodes
    redirected = """sh -c 'exec "$@" >output 2>"$0"' $(tty -s && tty || echo errors)"""
    prefix = f">mostime.json 2>&1 mostime --json {redirected} mosrun --wide" if hosts else redirected
    run = timed(nodes, f"{variables}; {prefix} {entry.command}")
    digest = rig.shell(home, f"{entry.result} | sha256sum").split()[0]
    if not hosts:
        return ScoredRun(run.seconds, digest, run.work_s)
    report = json.loads(rig.shell(home, "cat mostime.json"))["data"]
    return ScoredRun(report["real_s"], digest, run.work_s, run.share_away, main_cause(report["programs"]))
