"""A node's load (the number of runnable processes) and openMosix's filters over it.

A load of 2.0 means that two processes are runnable all the time. It is computed from the run time plus run delay of the
visible processes, so it is correct in containers and under CPU quotas. `mean` rises slowly and falls at once; openMosix
uses it for the node's own decisions. `upper` rises at once and falls slowly; openMosix exports it to other nodes.
"""

import msgspec

from balancer.speed import STANDARD_SPEED

# From openMosix 2.4.26 and Kerrighed's mosix_probe.c: the weight of the old value, applied once a second.
MEAN_KEEP = 5 / 8
UPPER_KEEP = 7 / 8
ARRIVING_KEEP = 5 / 8
EXPORT_MARGIN = 1.02  # one additional process, plus 2 % to prevent ping-pong between loads that differ by one
MAX_STEP_S = 60.0  # a longer gap between samples (suspend, clock jump) counts as this long


def runnable(run_s: float, delay_s: float, elapsed_s: float) -> float:
    """The average number of runnable processes, from the growth of run time and run delay over `elapsed_s`.

    Returns 0 for negative growth (a process exited, a counter was reset) or if no time has elapsed.
    """
    if elapsed_s <= 0:
        return 0.0
    return max(0.0, run_s + delay_s) / elapsed_s


class LoadFilters(msgspec.Struct, frozen=True, gc=False):
    """openMosix's load filters, in processes. `arriving` is a decaying count of recent arrivals."""

    mean: float = 0.0
    upper: float = 0.0
    arriving: float = 0.0


def step(filters: LoadFilters, load: float, arrivals: int, elapsed_s: float = 1.0) -> LoadFilters:
    """Update the filters with one measurement. openMosix measures once a second; other intervals are scaled."""
    seconds = min(max(elapsed_s, 0.0), MAX_STEP_S)
    mean_keep = MEAN_KEEP if seconds == 1.0 else MEAN_KEEP**seconds
    upper_keep = UPPER_KEEP if seconds == 1.0 else UPPER_KEEP**seconds
    mean = load if load <= filters.mean else filters.mean * mean_keep + load * (1 - mean_keep)
    upper = load if load >= filters.upper else filters.upper * upper_keep + load * (1 - upper_keep)
    arriving = filters.arriving * ARRIVING_KEEP + arrivals * (1 - ARRIVING_KEEP)
    return LoadFilters(mean, upper, arriving)


def openmosix_load(processes: float, speed: int, cpus: float) -> float:
    """A load in openMosix's unit: 100 = one runnable process per standard CPU."""
    return processes * 100.0 * STANDARD_SPEED / (speed * cpus)


def local_load(filters: LoadFilters, left: float, speed: int, cpus: float, efficiency: float) -> float:
    """openMosix's local load.

    `left` is the load that has migrated away since the last measurement. `efficiency` is in (0, 1] (openMosix's E /
    100n).
    """
    return openmosix_load(max(0.0, filters.mean - left), speed, cpus) / max(efficiency, 0.01)


def exported_load(upper: float, arriving: float, speed: int, cpus: float, efficiency: float) -> float:
    """openMosix's exported load, in its unit: a pessimistic value that includes one additional process."""
    return openmosix_load(upper + EXPORT_MARGIN + arriving, speed, cpus) / max(efficiency, 0.01)


def effective_load(load: float, speed: int, cpus: float) -> float:
    """openMosix's correction for multi-CPU nodes, which penalises more than one process per CPU.

    Argument and result are in openMosix's load unit. On one standard CPU, k processes give 100 * (2k - 1).
    """
    per_process = 100.0 * STANDARD_SPEED / speed
    per_node = per_process / cpus
    if load <= per_process:
        return load
    if load <= per_process + per_node:
        return per_process + cpus * load * (load - per_process) / per_process
    return 2 * load - per_node
