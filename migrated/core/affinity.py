"""Translates a thread's CPU affinity between nodes that have different processors.  Pure.

What a move carries is the affinity that was *asked for*: a list of CPU numbers, empty if nobody has restricted the
thread.  What the thread has on a node is that, cut down to the node's processors.

A node that has none of these CPUs allows all of its own.
"""

from collections.abc import Collection, Set


def granted(asked: Collection[int], available: Set[int]) -> Set[int]:
    """The processors that a thread gets on a node: all of them if the node has none that it asks for."""
    return available & set(asked) or available


def asked_for(found: Set[int], available: Set[int], before: list[int]) -> list[int]:
    """The affinity to carry for a thread that has the processors `found`, and arrived with the affinity `before`."""
    if found == granted(before, available):
        return before
    return [] if found == available else sorted(found)
