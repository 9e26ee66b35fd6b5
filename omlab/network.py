"""The network between virtual nodes: one bridge, and one veth pair per node.

The bridge is in the keeper's own network namespace, so the machine's network is not touched. Node K has eth1 at
10.77.0.K, from which openMosix derives the node number K. Link failures and packet loss are injected on the bridge's
side, like a faulty cable or switch.
"""

import subprocess
import sys
from pathlib import Path

NODES_MAX = 99
DELAY_MAX_MS = 500
_BURST_S, _BURST_MIN_BYTES = 0.001, 70_000  # a veth passes segments of 64 kB
_NFT_TABLE = "bridge omlab"


def address(node: int) -> str:
    """Address of a node: 10.77.0.K."""
    return f"10.77.0.{node}"


def make_bridge() -> None:
    """Create the bridge in this process's network namespace, which must be a new one."""
    _ip(
        [
            "link set lo up",
            # Without snooping, multicast reaches every node, as on an unmanaged switch.
            "link add br0 type bridge mcast_snooping 0 stp_state 0 forward_delay 0",
            "link set br0 up",
        ]
    )


def plug_in(node: int, init_pid: int) -> None:
    """Connect the node whose PID 1 is `init_pid` to the bridge in this namespace with a veth pair."""
    _ip(
        [
            f"link add v{node} type veth peer name eth1 netns {init_pid}",
            f"link set v{node} master br0 up",
        ]
    )


def configure_node(node: int) -> None:
    """Bring up lo and eth1 in this process's network namespace, and add a default route."""
    _ip(
        [
            "link set lo up",
            f"addr add {address(node)}/16 broadcast + dev eth1",
            "link set eth1 up",
            "route add default dev eth1",
        ]
    )


def set_link(keeper_pid: int, node: int, state: str, loss_percent: float = 0.0) -> None:
    """Set a node's link to "down", "up" or "loss". "up" also ends packet loss.

    `loss_percent` is 0 to 100 and applies to each direction separately. Raises RuntimeError with the output of ip or
    nft if the change fails.
    """
    inside = ["nsenter", f"--net=/proc/{keeper_pid}/ns/net"]
    chain = f"node{node}"
    # "add" first, so that deleting never fails.
    rules = [
        f"add table {_NFT_TABLE}",
        f"add chain {_NFT_TABLE} {chain}",
        f"delete chain {_NFT_TABLE} {chain}",
    ]
    if state == "loss":
        # nft rejects a comparison that is always true.
        drop = "drop" if loss_percent >= 100 else f"numgen random mod 10000 < {round(loss_percent * 100)} drop"
        hook = "{ type filter hook forward priority 0; }"
        rules += [
            f"add chain {_NFT_TABLE} {chain} {hook}",
            f"add rule {_NFT_TABLE} {chain} iifname v{node} {drop}",
            f"add rule {_NFT_TABLE} {chain} oifname v{node} {drop}",
        ]
    if state != "down":
        _run([*inside, "nft", "-f", "-"], "\n".join(rules))
    _run([*inside, "ip", "link", "set", f"v{node}", "down" if state == "down" else "up"], "")


def set_rate(keeper_pid: int, init_pid: int, node: int, mbit: float) -> None:
    """Limit a node's link to `mbit` Mbit/s in each direction, by a token bucket at both of its ends; 0 ends the limit.

    Raises RuntimeError with the output of tc if the change fails.
    """
    burst_bytes = max(_BURST_MIN_BYTES, round(mbit * 1e6 / 8 * _BURST_S))
    for pid, device in ((keeper_pid, f"v{node}"), (init_pid, "eth1")):
        # "replace" first, so that deleting never fails.
        lines = [f"qdisc replace dev {device} root tbf rate {mbit or 1:f}mbit burst {burst_bytes} latency 20ms"]
        lines += [] if mbit else [f"qdisc delete dev {device} root"]
        _run(["nsenter", f"--net=/proc/{pid}/ns/net", "tc", "-batch", "-"], "\n".join(lines))


def set_delay(keeper_pid: int, node: int, delay_ms: float) -> None:
    """Hold every packet to a node for `delay_ms`, at most DELAY_MAX_MS; 0 ends the delay.

    Raises RuntimeError with the output of ip, tc or the delay line if the change fails.
    """
    inside = ["nsenter", f"--net=/proc/{keeper_pid}/ns/net"]
    port, line = f"v{node}", f"delay{node}"
    if f"{line}:" in Path(f"/proc/{keeper_pid}/net/dev").read_text().split():
        _run([*inside, "tc", "-batch", "-"], f"qdisc replace dev {port} clsact\nqdisc delete dev {port} clsact")
        _run([*inside, "ip", "link", "delete", line], "")
    if not delay_ms:
        return
    _run([*inside, sys.executable, "-m", "omlab.delay_line", line, str(delay_ms), str(keeper_pid)], "")
    _run([*inside, "ip", "-batch", "-"], f"link set {line} addrgenmode none\nlink set {line} up")
    everything = "protocol all u32 match u32 0 0"
    rules = [
        f"qdisc add dev {line} clsact",
        f"filter add dev {line} ingress {everything} action mirred egress redirect dev {port}",
        f"qdisc add dev {port} clsact",
        f"filter add dev {port} egress prio 1 {everything} indev {line} classid 1:1",  # these have been held
        f"filter add dev {port} egress prio 2 {everything} action mirred egress redirect dev {line}",
    ]
    _run([*inside, "tc", "-batch", "-"], "\n".join(rules))


def _ip(lines: list[str]) -> None:
    _run(["ip", "-batch", "-"], "\n".join(lines))


def _run(command: list[str], text: str) -> None:
    done = subprocess.run(command, input=text, text=True, capture_output=True, timeout=60, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip()}")
