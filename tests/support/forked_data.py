"""Measures the memory of processes that share pages since a fork."""

from omlab.node import Node


def own_mb(node: Node, *pids: int | str) -> int:
    """Their anonymous memory together, with each shared page counted once."""
    rollups = [node.path_of(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids]
    return sum(int(text.split("Pss_Anon:")[1].split()[0]) for text in rollups) >> 10
