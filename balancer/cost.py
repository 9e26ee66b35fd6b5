"""The cost function of a node: how much its load slows the processes on it.

The cost is the sum of the processes' slowdowns relative to running alone on a standard CPU: `(l / s) * max(1, l / c)`
for l processes on c CPUs of speed s, and ten times that when memory is short (the factor of Amir et al.). The same
authors' exponential memory term serves only to break ties, so that memory fills evenly.
"""

from balancer.memory import slowdown

TIE_BREAK = 0.01


def node_cost(load: float, speed: float, cpus: float, mem_used: float, mem_total: float, nodes: int) -> float:
    """Progress lost per second on a node, in standard CPUs. Grows with load and memory use."""
    load = max(0.0, load)
    crowding = load / cpus if load > cpus else 1.0
    filled = min(mem_used / mem_total, 4.0) if mem_total > 0 else 0.0
    tie_break: float = TIE_BREAK * float(max(nodes, 2)) ** filled
    return load / speed * crowding * slowdown(mem_used, mem_total) + tie_break


def share(load: float, speed: float, cpus: float) -> float:
    """The slowdown of each process on a node, relative to running alone on a standard CPU."""
    return (load / cpus if load > cpus else 1.0) / speed
