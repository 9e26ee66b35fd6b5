"""How much a virtual node has sent."""

from omlab.node import Node


def sent_bytes(node: Node) -> int:
    return int(node.path_of("/sys/class/net/eth1/statistics/tx_bytes").read_text())
