"""Diagnoses why an expected node is not a member, or why no node is."""

from collections.abc import Collection, Sequence
from ipaddress import IPv4Address

from omdiscd.cluster.node import ThisNode
from omdiscd.configuration.config import NetworkSection
from omdiscd.doctor.finding import Finding
from omdiscd.doctor.overhearing import Overheard
from omdiscd.io.interfaces import Interface
from omdiscd.services.closed_ports import ANSWER_S
from omprotocol import peer
from omprotocol.errors import MosixError

_JOIN = "run `mosctl invite` on a member of the cluster and its line on the other machine"


async def check_absent(own: ThisNode, node: int, address: str) -> Finding:
    """The finding for a known node that is not up.

    Its peer port shows whether its daemon is down or has another key.
    """
    network = own.config.network
    try:
        await peer.call(address, network.peer_port, own.identity, node, "ping", timeout_s=ANSWER_S)
    except MosixError as error:
        if any(cause.code == peer.OTHER_KEY.code for cause in error.causes):
            return Finding("key", "failed", f"it has another cluster key; {_JOIN}")
        if error.code == "peer-stranger":
            return Finding("member", "failed", "it has another node number by now; use the same map on all nodes")
        cure = (
            f"start the machine and its omdiscd, or open the firewall; if it is gone for good, `mosctl remove {node}`"
        )
        return Finding("member", "failed", f"it is down: {error.message.rstrip('.')}; {cure}")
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
            f"{network.gossip_port}) does not get here: check [network] interfaces, their firewalls and the switch, or "
            "set [network] seeds; else add one with `mosctl invite`"
        )
        findings.append(Finding("multicast", "failed", why))
    return findings


def check_overheard(
    overheard: Collection[Overheard],
    received: Collection[int],
    used: Collection[str],
    present: Sequence[Interface],
    network: NetworkSection,
    guest_ports: range,
) -> list[Finding]:
    """Why no node is a member although these are `overheard`; nothing if none is.

    `received`: the nodes that the daemon itself has heard meanwhile, on the interfaces named `used`.
    """
    if not overheard:
        return []
    named = {one.name: f"{one.name} ({IPv4Address(one.address)})" for one in present}
    node, interface = min(overheard, key=lambda one: (one.node not in received, one.interface not in used, one))
    ports = (
        f"UDP {network.discovery_port} and {network.gossip_port} (also for the group {network.group}), "
        f"IGMP, TCP {network.peer_port}, {guest_ports[0]} to {guest_ports[-1]} and {network.mfs_port}"
    )
    if node in received:
        why = (
            f"node {node} is heard, but does not become a member; unless it has only just started, "
            f"open {ports} in the firewalls of both nodes, and use the same map on both"
        )
        return [Finding("member", "failed", why)]
    if interface in used:
        why = f"datagrams of node {node} arrive on {interface}, but this machine's firewall drops them; open {ports}"
        return [Finding("firewall", "failed", why)]
    why = (
        f"omdiscd uses {', '.join(named.get(name, name) for name in used)}, but node {node} is heard on "
        f'{named.get(interface, interface)}; set [network] interfaces = ["{interface}"], and restart omdiscd without -i'
    )
    return [Finding("interface", "failed", why)]
