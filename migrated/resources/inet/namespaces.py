"""Sets up the two network namespaces of a migrated process, each with a TUN device as its only way out.

The body's namespace is on the host.  It has the names and addresses of home's interfaces, and routes all packets to the
TUN device, even those for its own addresses.  The proxy namespace is at home.  It treats every address as local, so a
socket in it can act as any peer of the body.  The machine's own network is not changed.
"""

from __future__ import annotations

import fcntl
import os
import socket
import struct
import subprocess
from pathlib import Path

import msgspec

from migrated.core.addresses import Addresses
from migrated.linux import syscalls
from migrated.linux.ipv6 import has_ipv6
from migrated.linux.netns import inside, open_current
from migrated.probe.inet_diag import open_diag
from migrated.probe.sockstat import SocketCounts
from migrated.probe.unix_diag import attributes, dump
from migrated.resources.inet.loopback import Loopback, redirect_commands
from migrated.resources.inet.multicast import MulticastGroups
from omprotocol.timeouts import scaled

_INTERFACES_MAX = 16
_MTU_BYTES = 65535
_QUEUE_PACKETS = 5000
_TUNSETIFF, _TUNSETOFFLOAD = 0x400454CA, 0x400454D0
_TUN, _NO_PACKET_INFO, _VIRTIO_HEADER = 1, 0x1000, 0x4000
_CHECKSUMS, _LARGE_SEGMENTS, _LARGE_SEGMENTS_6 = 1, 2, 4
_TIMEOUT_S = scaled(10.0)
_ADDRESS = struct.Struct("=BBBBI")  # ifaddrmsg: family, length of the prefix, flags, scope, interface
_GET_ADDRESSES, _GLOBAL_SCOPE = 22, 0
_FIRST_ADDRESS, _OWN_ADDRESS = 1, 2
"""IFA_ADDRESS, which is the peer's on a point-to-point link, and IFA_LOCAL, which IPv6 omits."""
# Accept packets whose source is a local or loopback address.
_SETTINGS = {"accept_local": "1", "route_localnet": "1", "rp_filter": "0"}
_UNREAD_BYTES = f"4096 131072 {2 << 20}"
"""The value of tcp_rmem.  It limits a connection's unread data, all of which is copied at each move."""
_OUTGOING = "rule add pref 10 iif lo lookup 10\nrule add pref 100 lookup local\nrule del pref 0"
_INCOMING = "rule add pref 10 iif world lookup 10\nrule add pref 100 lookup local\nrule del pref 0"
OWN_KERNEL = "127.255.255.254"
"""Packets for this address do not enter the tunnel: the host's kernel answers them."""
_TO_KERNEL = [f"rule add pref 5 {side} {OWN_KERNEL} lookup local" for side in ("from", "to")]
_LOOPBACK_6 = "route add local ::1 dev lo table 10"


class BodyNetwork(msgspec.Struct):
    """The shim's handles on a body's network namespace.

    `tunnel`: its TUN device.  `others`: the devices that only provide an interface's name and addresses.  `diag`: a
    socket for `inet_sockets`.  `counts`: shows whether there are any sockets to list.  `loopback` delivers packets for
    ::1, and `groups` admits multicast packets.
    """

    tunnel: int
    others: list[int]
    diag: socket.socket
    counts: SocketCounts
    loopback: Loopback
    groups: MulticastGroups


def home_addresses() -> Addresses:
    """The addresses of this network namespace.  Raises OSError."""
    names = dict(socket.if_nameindex())
    found: dict[str, list[str]] = {name: [] for name in names.values() if name != "lo"}
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE) as sock:
        sock.settimeout(_TIMEOUT_S)
        for payload in dump(sock, _ADDRESS.pack(0, 0, 0, 0, 0), _GET_ADDRESSES):
            family, length, _, scope, link = _ADDRESS.unpack_from(payload)
            fields = attributes(payload[_ADDRESS.size :])
            if scope == _GLOBAL_SCOPE and names.get(link) in found:
                own = fields.get(_OWN_ADDRESS) or fields[_FIRST_ADDRESS]
                found[names[link]].append(f"{socket.inet_ntop(family, own)}/{length}")
    outside = {
        name: address
        for name, family, far in (("4", socket.AF_INET, "192.0.2.1"), ("6", socket.AF_INET6, "2001:db8::1"))
        if (address := _source_towards(family, far))
    }
    first = sorted(found, key=lambda name: not any(a.split("/")[0] in outside.values() for a in found[name]))
    return Addresses({name: found[name] for name in first[:_INTERFACES_MAX]}, outside)


def configure_body_network(namespace: int, addresses: Addresses) -> BodyNetwork:
    """Configure the body's new network namespace.  Blocks for about 10 ms.  Raises OSError."""
    names = list(addresses.interfaces) or ["eth0"]
    route = f"dev {names[0]} table 10"
    with inside(namespace):
        names = _make_room(names, addresses)
        up = [line for name in names for line in _up(name)]
        devices = [_open_tunnel(name) for name in names]
        _set_sysctls(names)
        loopback = f"route add 127.0.0.0/8 {route} src 127.0.0.1"
        _ip("-4", ["link set lo up", *up, _OUTGOING, *_TO_KERNEL, *_address_commands(addresses, "4", route), loopback])
        _route_ipv6(names[0], [_OUTGOING, *_address_commands(addresses, "6", route), _LOOPBACK_6])
        return BodyNetwork(devices[0], devices[1:], open_diag(), SocketCounts(), Loopback(), MulticastGroups(names[0]))


def _make_room(names: list[str], addresses: Addresses) -> list[str]:
    """The names of home's interfaces that need a TUN device in the current namespace.

    Tunnel drivers add an undeletable device to every new namespace (sit0, tunl0, gre0).  It represents home's device of
    that name if that is unused.  Otherwise it is renamed to make room.
    """
    present = {name: index for index, name in socket.if_nameindex()}
    needed = [name for name in names if name not in present or name == names[0] or addresses.interfaces[name]]
    if renames := [f"link set dev {name} name unused{present[name]}" for name in needed if name in present]:
        _ip("-4", renames)
    return needed


def _up(name: str) -> list[str]:
    no_link_local = "addrgenmode none " if has_ipv6() else ""
    quiet = f"link set {name} {no_link_local}mtu {_MTU_BYTES} txqueuelen {_QUEUE_PACKETS}"
    return [quiet, f"link set {name} up"]


def _route_ipv6(device: str, lines: list[str]) -> None:
    if has_ipv6():
        _ip("-6", lines)
        _configure(["tc"], redirect_commands(device))


def _address_commands(addresses: Addresses, version: str, route: str) -> list[str]:
    """The ip(8) commands that add home's addresses of one IP version, and routes with the right source address."""
    lines = []
    for name, known in addresses.interfaces.items():
        for address in known:
            host = address.split("/")[0]
            if (":" in host) == (version == "6"):
                lines.append(f"addr add {address} dev {name}{' nodad' if version == '6' else ''}")
                lines.append(f"route add {host} {route} src {host}")
    source = addresses.outside.get(version)
    return [*lines, f"route add default {route} src {source}"] if source else lines


def create_proxy_namespace() -> tuple[int, int, Loopback]:
    """Create a proxy namespace, and return its descriptor, its TUN device and its injector for ::1.

    Blocks for about 10 ms.  Raises OSError.
    """
    own = open_current()
    try:
        syscalls.unshare(syscalls.CLONE_NEWNET)
        try:
            device = _open_tunnel("world")
            _set_sysctls(["world"])
            # The address only serves to enable IPv4 on the device.
            routes = ["route add local default dev world table 10", "route add default dev world"]
            _ip("-4", [*_up("world"), "addr add 192.0.0.8/32 dev world", _INCOMING, *routes])
            # Packets for 127.0.0.1 must go to the body, although `lo` has that address.
            _ip("-4", ["rule add pref 50 iif lo lookup main", "link set lo up"])
            _route_ipv6("world", [_INCOMING, *routes])
            return open_current(), device, Loopback()
        finally:
            syscalls.set_namespace(own, syscalls.CLONE_NEWNET)
    finally:
        os.close(own)


def _open_tunnel(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    kind = _TUN | _NO_PACKET_INFO | _VIRTIO_HEADER
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", name.encode(), kind))
    fcntl.ioctl(device, _TUNSETOFFLOAD, _CHECKSUMS | _LARGE_SEGMENTS | _LARGE_SEGMENTS_6)
    return device


def _set_sysctls(names: list[str]) -> None:
    Path("/proc/sys/net/ipv4/tcp_rmem").write_text(_UNREAD_BYTES)
    # The maximum, 8 hours instead of 15 minutes: an outage between home and host must not end these connections.
    Path("/proc/sys/net/ipv4/tcp_retries2").write_text("255")
    for name in ("all", *names):
        for setting, value in _SETTINGS.items():
            Path(f"/proc/sys/net/ipv4/conf/{name}/{setting}").write_text(value)
    if has_ipv6():  # the namespace may have inherited this machine's setting, but it is home's network that counts
        Path("/proc/sys/net/ipv6/conf/all/disable_ipv6").write_text("0")


def _ip(family: str, lines: list[str]) -> None:
    _configure(["ip", family], lines)


def _configure(command: list[str], lines: list[str]) -> None:
    done = subprocess.run(
        [*command, "-batch", "-"],
        input="\n".join(lines) + "\n",
        capture_output=True,
        text=True,
        timeout=_TIMEOUT_S,
        check=False,
    )
    if done.returncode:
        raise OSError(f"the network of the process could not be made: {done.stderr.strip()}")


def _source_towards(family: socket.AddressFamily, far: str) -> str:
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.connect((far, 9))  # sends nothing
            return str(sock.getsockname()[0])
    except OSError:  # no route, or no IPv6 in this kernel
        return ""
