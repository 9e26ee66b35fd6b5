"""Diagnoses why an expected node is not a member."""

from __future__ import annotations

from collections.abc import Sequence

from omdiscd.cluster.node import ThisNode
from omdiscd.configuration.config import NetworkSection
from omdiscd.doctor.finding import Finding
from omdiscd.doctor.ports import CONNECT_S
from omprotocol import peer
from omprotocol.errors import MosixError

_JOIN = "run `mosctl invite` on a member of the cluster and its line on the other machine"


async def check_absent(own: ThisNode, node: int, address: str) -> Finding:
    """The finding for a known node that is not up.

    Its peer port shows whether its daemon is down or has another key.
    """
    network = own.config.network
    try:
        await peer.call(address, network.peer_port, own.identity, node, "ping", timeout_s=CONNECT_S)
    except MosixError as error:
        if any(cause.code == peer.OTHER_KEY.code for cause in error.causes):
            return Finding("key", "failed", f"it has another cluster key; {_JOIN}")
        if error.code == "peer-stranger":
            return Finding("member", "failed", "it has another node number by now; use the same map on all nodes")
        why = f"it is down: {error.message.rstrip('.')}; start the machine and its omdiscd, or open the firewall"
        return Finding("member", "failed", why)
    why = (
        f"its daemon answers, but its datagrams do not arrive; open UDP {network.gossip_port} and "
        f"{network.discovery_port} on both nodes, and give both the same [network] label"
    )
    return Finding("udp", "failed", why)


def check_strangers(addresses: Sequence[str], is_alone: bool, network: NetworkSection) -> list[Finding]:
    """The findings for daemons heard with another key, and for a node that sees no other node."""
    why = f"it has another cluster key or label; {_JOIN}, or give each cluster its own [network] group"
    findings = [Finding("key", "failed", why, address) for address in addresses]
    if is_alone and not findings:
        why = (
            f"no other node is heard; if others run, multicast to {network.group} (UDP {network.discovery_port} and "
            f"{network.gossip_port}) is blocked: allow it, or set [network] seeds; else add one with `mosctl invite`"
        )
        findings.append(Finding("multicast", "failed", why))
    return findings
