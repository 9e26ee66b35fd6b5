"""`python -m tests.restarts`: take each kind of job through a reboot and a power cut, and print or write the table."""

import argparse
import sys

from omlab.kernel import reset_ignored_internal_signals
from tests.real.__main__ import PAGE, install
from tests.restarts.jobs import JOBS
from tests.restarts.trial import RIGHT, WRONG_IN_SILENCE, try_jobs
from tests.support import toolsets

_BEGIN, _END = "<!-- table: make restarts -->", "<!-- end of the restarts -->"
_HEADINGS = ["job", "workload", "saved", "after a reboot", "after a power cut"]
_RIGHT_AFTER_REBOOT, _RIGHT_AFTER_POWER_CUT = 0.9, 0.75
_Rows = dict[str, list[str]]


def main() -> int:
    """The status is 1 if a job is wrong in silence, or if too few are right."""
    names = [job.name for job in JOBS]
    parser = argparse.ArgumentParser(prog="python -m tests.restarts", description=__doc__)
    parser.add_argument("--job", action="append", choices=names, help="only these (repeatable)")
    parser.add_argument("--resume", action="store_true", help=f"skip the jobs that have a row in {PAGE}")
    parser.add_argument("--write", action="store_true", help=f"write each result to {PAGE}")
    parser.add_argument("--together", type=int, default=6, metavar="N", help="jobs that share a node (default: 6)")
    parser.add_argument("--name", default="restarts", help="name of the virtual cluster")
    options = parser.parse_args()
    rows = _read_rows() if options.resume else {}
    others = _read_rows() if options.job else {}
    jobs = [job for job in JOBS if job.name in (options.job or names) and job.name not in rows]
    install(sorted({package for job in jobs for package in job.packages}))
    for tools in {job.tools for job in jobs if job.tools}:
        toolsets.install(tools)
    reset_ignored_internal_signals()
    for first in range(0, len(jobs), options.together):
        for trial in try_jobs(jobs[first : first + options.together], options.name):
            job, saved = trial.job, "yes" if trial.is_saved else "no"
            rows[job.name] = [job.name, job.does, saved, trial.after_reboot, trial.after_power_cut]
            print(_line(rows[job.name]), trial.said, sep="\n", end="", flush=True)
        if options.write:
            _write_rows(others | rows)
    summary, is_good = _summary(rows)
    print(summary)
    return 0 if is_good else 1


def _summary(rows: _Rows) -> tuple[str, bool]:
    _, _, saved, reboots, power_cuts = zip(*rows.values(), strict=True)
    count, silent = len(rows), (reboots + power_cuts).count(WRONG_IN_SILENCE)
    rebooted, powered = reboots.count(RIGHT), power_cuts.count(RIGHT)
    text = (
        f"Of {count} jobs, {saved.count('yes')} were saved, {rebooted} were right after a reboot, "
        f"and {powered} after a power cut. Results that were wrong in silence: {silent}."
    )
    return text, not silent and rebooted >= _RIGHT_AFTER_REBOOT * count and powered >= _RIGHT_AFTER_POWER_CUT * count


def _line(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _read_rows() -> _Rows:
    lines = PAGE.read_text().partition(_BEGIN)[2].partition(_END)[0].splitlines()
    rows = {cells[0]: cells for cells in (line[2:-2].split(" | ") for line in lines)}
    return {job.name: rows[job.name] for job in JOBS if job.name in rows}


def _write_rows(rows: _Rows) -> None:
    before, _, rest = PAGE.read_text().partition(_BEGIN)
    table = [
        _line(_HEADINGS),
        "|---" * len(_HEADINGS) + "|",
        *(_line(rows[job.name]) for job in JOBS if job.name in rows),
    ]
    PAGE.write_text("\n".join([before + _BEGIN, _summary(rows)[0], "", *table, _END + rest.partition(_END)[2]]))


if __name__ == "__main__":
    sys.exit(main())
