"""Sets up the two network namespaces of a migrated process, each with a TUN device as its only way out.

The body's namespace is on the host.  It has the names and addresses of home's interfaces, and routes all packets to the
TUN device, even those for its own addresses.  The proxy namespace is at home.  It treats every address as local, so a
socket in it can act as any peer of the body.  The machine's own network is not changed.
"""

import contextlib
import fcntl
import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

import msgspec

from migrated.linux.ipv6 import has_ipv6
from migrated.linux.netlink import attributes, dump
from migrated.linux.netns import inside, open_current
from migrated.probe.sockets.inet_diag import open_diag
from migrated.resources.inet.addresses import Addresses
from migrated.resources.inet.loopback import Loopback
from migrated.resources.inet.multicast import MulticastGroups
from migrated.resources.inet.rtnetlink import LOCAL_TABLE, MAIN_TABLE, Rtnetlink
from migrated.resources.inet.sockstat import SocketCounts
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
OWN_KERNEL = "127.255.255.254"
"""Packets for this address do not enter the tunnel: the host's kernel answers them."""
_TABLE = 10
_EVERYWHERE = {socket.AF_INET: "0.0.0.0/0", socket.AF_INET6: "::/0"}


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
        if (address := source_towards(family, far))
    }
    first = sorted(found, key=lambda name: not any(a.split("/")[0] in outside.values() for a in found[name]))
    return Addresses({name: found[name] for name in first[:_INTERFACES_MAX]}, outside)


def configure_body_network(namespace: int, addresses: Addresses) -> BodyNetwork:
    """Configure the body's new network namespace.  Blocks for a few milliseconds.  Raises OSError."""
    with inside(namespace), Rtnetlink() as network:
        names = _make_room(network, list(addresses.interfaces) or ["eth0"], addresses)
        devices, tunnel = [_open_tunnel(name) for name in names], names[0]
        _set_sysctls(names)
        network.set_up("lo")
        for name in names:
            _set_up(network, name)
        for family in _families():
            _route_first(network, family, "lo")
            _add_addresses(network, family, addresses, tunnel)
        network.add_rule(socket.AF_INET, 5, LOCAL_TABLE, source=OWN_KERNEL)
        network.add_rule(socket.AF_INET, 5, LOCAL_TABLE, target=OWN_KERNEL)
        network.add_route("127.0.0.0/8", tunnel, _TABLE, source="127.0.0.1")
        if has_ipv6():
            network.add_route("::1", "lo", _TABLE, is_local=True)
            network.redirect_ipv6("lo", "::1", tunnel)
        return BodyNetwork(devices[0], devices[1:], open_diag(), SocketCounts(), Loopback(), MulticastGroups(tunnel))


def _make_room(network: Rtnetlink, names: list[str], addresses: Addresses) -> list[str]:
    """The names of home's interfaces that need a TUN device in the current namespace.

    Tunnel drivers add an undeletable device to every new namespace (sit0, tunl0, gre0).  It represents home's device of
    that name if that is unused.  Otherwise it is renamed to make room.
    """
    present = {name: index for index, name in socket.if_nameindex()}
    needed = [name for name in names if name not in present or name == names[0] or addresses.interfaces[name]]
    for name in present.keys() & needed:
        network.rename(name, f"unused{present[name]}")
    return needed


def _families() -> list[socket.AddressFamily]:
    return [socket.AF_INET, socket.AF_INET6] if has_ipv6() else [socket.AF_INET]


def _set_up(network: Rtnetlink, device: str) -> None:
    if has_ipv6():
        network.omit_link_local(device)
    network.set_sizes(device, _MTU_BYTES, _QUEUE_PACKETS)
    network.set_up(device)


def _route_first(network: Rtnetlink, family: socket.AddressFamily, incoming: str) -> None:
    """Route packets from this device ("lo": those sent here) by our table, even if they are for a local address."""
    network.add_rule(family, 10, _TABLE, incoming=incoming)
    network.add_rule(family, 100, LOCAL_TABLE)
    network.delete_rule(family, 0)


def _add_addresses(network: Rtnetlink, family: socket.AddressFamily, addresses: Addresses, tunnel: str) -> None:
    """Add home's addresses of one family, and routes into the tunnel with the right source address."""
    is_6 = family == socket.AF_INET6
    for name, known in addresses.interfaces.items():
        for address in known:
            host = address.split("/")[0]
            if (":" in host) == is_6:
                network.add_address(name, address)
                network.add_route(host, tunnel, _TABLE, source=host)
    if source := addresses.outside.get("6" if is_6 else "4"):
        network.add_route(_EVERYWHERE[family], tunnel, _TABLE, source=source)


def create_proxy_namespace() -> tuple[int, int, Loopback]:
    """Create a proxy namespace, and return its descriptor, its TUN device and its injector for ::1.

    Blocks for a few milliseconds.  Raises OSError.
    """
    with _in_new_namespace():
        device = _open_tunnel("world")
        _set_sysctls(["world"])
        with Rtnetlink() as network:
            _route_proxy(network, "world")
        return open_current(), device, Loopback()


@contextlib.contextmanager
def closed_namespace() -> Iterator[None]:
    """Run the block in a new namespace without a way out, in which every address is local.  Raises OSError.

    The namespace lasts as long as the sockets that the block creates.
    """
    with _in_new_namespace():
        _set_sysctls([])
        with Rtnetlink() as network:
            network.set_up("lo")
            for family in _families():
                network.add_route(_EVERYWHERE[family], "lo", LOCAL_TABLE, is_local=True)
        yield


@contextlib.contextmanager
def _in_new_namespace() -> Iterator[None]:
    own = open_current()
    try:
        os.unshare(os.CLONE_NEWNET)
        yield
    finally:
        os.setns(own, os.CLONE_NEWNET)
        os.close(own)


def _route_proxy(network: Rtnetlink, tunnel: str) -> None:
    _set_up(network, tunnel)
    network.add_address(tunnel, "192.0.0.8/32")  # it only serves to enable IPv4 on the device
    network.set_up("lo")
    for family in _families():
        _route_first(network, family, tunnel)
        network.add_route(_EVERYWHERE[family], tunnel, _TABLE, is_local=True)
        network.add_route(_EVERYWHERE[family], tunnel, MAIN_TABLE)
    # Packets for 127.0.0.1 must go to the body, although `lo` has that address.
    network.add_rule(socket.AF_INET, 50, MAIN_TABLE, incoming="lo")
    if has_ipv6():
        network.redirect_ipv6("lo", "::1", tunnel)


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


def source_towards(family: socket.AddressFamily, far: str) -> str:
    """The source address that the kernel chooses for packets to `far`; empty if there is none."""
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.connect((far, 9))  # sends nothing
            return str(sock.getsockname()[0])
    except OSError:  # no route, or no IPv6 in this kernel
        return ""
