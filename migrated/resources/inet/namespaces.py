"""The two network namespaces of a process away, and the TUN device that leads out of each.

The *body's* is at its host: it has the names and addresses of home's interfaces, and everything sent there, also to
an address of its own, leaves by the TUN device.  The *world's* is at home: every address is its own, so that a socket
in it can be anybody the body talks with.  Neither has another way out.  Nothing here touches the machine's network.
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
from migrated.resources.inet.loopback import Loopback, leading_to
from migrated.resources.inet.multicast import Groups
from omprotocol.timeouts import scaled

_INTERFACES_MAX = 16
_MTU_BYTES = 65535
_QUEUE_PACKETS = 5000
_TUNSETIFF, _TUNSETOFFLOAD = 0x400454CA, 0x400454D0
_TUN, _NO_PACKET_INFO, _VIRTIO_HEADER = 1, 0x1000, 0x4000
_CHECKSUMS, _LARGE_SEGMENTS, _LARGE_SEGMENTS_6 = 1, 2, 4
_TIMEOUT_S = scaled(10.0)
_ADDRESS = struct.Struct("=BBBBI")  # ifaddrmsg: family, length of the prefix, flags, scope, interface
_GET_ADDRESSES, _EVERYWHERE = 22, 0
_FIRST_ADDRESS, _OWN_ADDRESS = 1, 2
"""IFA_ADDRESS, which is the far one's on a line between two, and IFA_LOCAL, which IPv6 does not tell."""
# Packets whose source is an address of the namespace itself, or of a loopback network, are right here.
_SETTINGS = {"accept_local": "1", "route_localnet": "1", "rp_filter": "0"}
_UNREAD_BYTES = f"4096 131072 {2 << 20}"
"""How much a connection may hold unread: all of it travels at each move."""
_OUTGOING = "rule add pref 10 iif lo lookup 10\nrule add pref 100 lookup local\nrule del pref 0"
_INCOMING = "rule add pref 10 iif world lookup 10\nrule add pref 100 lookup local\nrule del pref 0"
OWN_KERNEL = "127.255.255.254"
"""What a body sends there does not leave its namespace: the kernel answers."""
_TO_KERNEL = [f"rule add pref 5 {way} {OWN_KERNEL} lookup local" for way in ("from", "to")]
_LOOPBACK_6 = "route add local ::1 dev lo table 10"


class BodyNetwork(msgspec.Struct):
    """What leads into a body's namespace: its TUN device, and a socket for `inet_sockets`; `counts` tells whether
    that has anything to say; `others` hold the interfaces that have a name and addresses only, `loopback` is for
    packets to ::1, `groups` for those to many.
    """

    tunnel: int
    others: list[int]
    diag: socket.socket
    counts: SocketCounts
    loopback: Loopback
    groups: Groups


def home_addresses() -> Addresses:
    """The addresses of this network namespace.  Raises OSError."""
    names = dict(socket.if_nameindex())
    found: dict[str, list[str]] = {name: [] for name in names.values() if name != "lo"}
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE) as asking:
        asking.settimeout(_TIMEOUT_S)
        for payload in dump(asking, _ADDRESS.pack(0, 0, 0, 0, 0), _GET_ADDRESSES):
            family, length, _, scope, link = _ADDRESS.unpack_from(payload)
            told = attributes(payload[_ADDRESS.size :])
            if scope == _EVERYWHERE and names.get(link) in found:
                own = told.get(_OWN_ADDRESS) or told[_FIRST_ADDRESS]
                found[names[link]].append(f"{socket.inet_ntop(family, own)}/{length}")
    outside = {
        name: address
        for name, family, far in (("4", socket.AF_INET, "192.0.2.1"), ("6", socket.AF_INET6, "2001:db8::1"))
        if (address := _source_towards(family, far))
    }
    first = sorted(found, key=lambda name: not any(a.split("/")[0] in outside.values() for a in found[name]))
    return Addresses({name: found[name] for name in first[:_INTERFACES_MAX]}, outside)


def furnish(namespace: int, addresses: Addresses) -> BodyNetwork:
    """Make the network of a body in its (new) namespace.  Blocks for some 10 ms.  Raises OSError."""
    names = list(addresses.interfaces) or ["eth0"]
    way = f"dev {names[0]} table 10"
    with inside(namespace):
        names = _make_room(names, addresses)
        up = [line for name in names for line in _up(name)]
        devices = [_open_tunnel(name) for name in names]
        _settle(names)
        loopback = f"route add 127.0.0.0/8 {way} src 127.0.0.1"
        _ip("-4", ["link set lo up", *up, _OUTGOING, *_TO_KERNEL, *_own(addresses, "4", way), loopback])
        _route_ipv6(names[0], [_OUTGOING, *_own(addresses, "6", way), _LOOPBACK_6])
        return BodyNetwork(devices[0], devices[1:], open_diag(), SocketCounts(), Loopback(), Groups(names[0]))


def _make_room(names: list[str], addresses: Addresses) -> list[str]:
    """Those of home's interfaces that need a TUN device in the present namespace.

    Tunnel drivers put a device into every new namespace (sit0, tunl0, gre0) that cannot be deleted.  It stands for
    home's of that name, unless that one is in use: then it gets another name.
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
        _configure(["tc"], leading_to(device))


def _own(addresses: Addresses, version: str, way: str) -> list[str]:
    """What gives a body home's addresses of one family, and its packets the right one of them."""
    lines = []
    for name, known in addresses.interfaces.items():
        for address in known:
            host = address.split("/")[0]
            if (":" in host) == (version == "6"):
                lines.append(f"addr add {address} dev {name}{' nodad' if version == '6' else ''}")
                lines.append(f"route add {host} {way} src {host}")
    source = addresses.outside.get(version)
    return [*lines, f"route add default {way} src {source}"] if source else lines


def make_world() -> tuple[int, int, Loopback]:
    """A new world: its namespace, its TUN device, and the way in for packets to ::1.  Blocks for some 10 ms.  Raises
    OSError.
    """
    own = open_current()
    try:
        syscalls.unshare(syscalls.CLONE_NEWNET)
        try:
            device = _open_tunnel("world")
            _settle(["world"])
            # The address is only what the kernel needs to take the device for one that speaks IPv4.
            routes = ["route add local default dev world table 10", "route add default dev world"]
            _ip("-4", [*_up("world"), "addr add 192.0.0.8/32 dev world", _INCOMING, *routes])
            # What the world sends to 127.0.0.1 is for the body, although `lo` has that address.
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


def _settle(names: list[str]) -> None:
    Path("/proc/sys/net/ipv4/tcp_rmem").write_text(_UNREAD_BYTES)
    # The most there is, 8 hours instead of 15 minutes: an outage between home and host must not end these connections.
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
        with socket.socket(family, socket.SOCK_DGRAM) as asking:
            asking.connect((far, 9))  # sends nothing
            return str(asking.getsockname()[0])
    except OSError:  # no route, or no IPv6 in this kernel
        return ""
