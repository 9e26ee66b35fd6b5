"""Hysteresis after a move: the minimum residence time, and the delay before a process may return to a node."""

from balancer.facts import Limits, ProcessFacts


def residence_left_s(process: ProcessFacts, cost_s: float, limits: Limits) -> float:
    """Seconds until the process may move again; zero or less when it may.

    After a move it stays for at least 1 s and at least twice the cost of a move (the default limits).
    """
    if process.previous_node:
        return max(limits.residence_s, limits.residence_costs * cost_s) - process.here_s
    return -process.here_s


def may_return(process: ProcessFacts, target: int, nodes: int, limits: Limits) -> bool:
    """False if the process left `target` too recently.

    The delay is longer in a large cluster, which has other targets.
    """
    if not process.left:
        return True
    bar = limits.no_return_large_s if nodes >= limits.large_cluster else limits.no_return_s
    return all(node != target or ago_s >= bar for node, ago_s in process.left)
