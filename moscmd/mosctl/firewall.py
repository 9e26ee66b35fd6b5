"""The commands that open the ports of openMosix, and IGMP, in the usual firewalls."""

from moscmd.mosctl.request import QUERY_S
from omprotocol.control import request

PORT_CHECKS = ("tcp", "udp", "multicast")
"""The doctor's checks that a firewall can fail."""


def firewall_advice() -> list[str]:
    """Lines that say how to open the ports of the configuration in force.  Raises MosixError."""
    value = {entry["key"]: entry["value"] for entry in request("config.get", timeout_s=QUERY_S)["values"]}
    udp = f"{value['network.discovery_port']},{value['network.gossip_port']}"
    guests = dict.fromkeys((value["migration.first_port"], value["migration.last_port"]))
    tcp = f"{value['network.mfs_port']},{value['network.peer_port']},"
    ports = [f"{port}/udp" for port in udp.split(",")] + [f"{port}/tcp" for port in (tcp + "-".join(guests)).split(",")]
    # A switch stops sending multicast to a machine that does not answer IGMP queries.  They need not come from a node.
    rules = [*(f"--add-port={port}" for port in ports), "--add-protocol=igmp"]
    return [
        "If a firewall is the cause, run one of these lines as root on its machine:",
        f"  ufw allow {udp}/udp && ufw allow {tcp}{':'.join(guests)}/tcp && ufw allow proto igmp to 224.0.0.0/4",
        f"  firewall-cmd --permanent {' '.join(rules)} && firewall-cmd --reload",
    ]
