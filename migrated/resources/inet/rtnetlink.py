"""Configures the links, addresses, routes, rules and traffic control of a network namespace through rtnetlink(7).

Each method does what the ip(8) or tc(8) command in its docstring does.  Starting those programs would cost every move
15 ms of CPU time.
Sources: rtnetlink.h, if_link.h, if_addr.h, fib_rules.h, pkt_cls.h and tc_act/tc_mirred.h in include/uapi/linux/.
"""

import os
import socket
import struct
from collections.abc import Mapping
from typing import Final

from migrated.linux.netlink import messages
from omprotocol.timeouts import scaled

MAIN_TABLE: Final = 254
LOCAL_TABLE: Final = 255
_TIMEOUT_S: Final = scaled(10.0)
_REPLY_BYTES: Final = 4096

_HEADER: Final = struct.Struct("=IHHII")  # nlmsghdr: length, type, flags, sequence number, port
_LINK: Final = struct.Struct("=4xiII")  # ifinfomsg: index, flags, mask of the flags to change
_ADDRESS: Final = struct.Struct("=BBBxI")  # ifaddrmsg: family, prefix length, flags, index
_ROUTE: Final = struct.Struct("=BB2xBBBB4x")  # rtmsg: family, prefix length, table, protocol, scope, type
_RULE: Final = struct.Struct("=BBBxB2xB4x")  # fib_rule_hdr: family, prefix lengths of target and source, table, action
_TC: Final = struct.Struct("=4xiIII")  # tcmsg: index, handle, parent, priority and protocol
_SELECTOR: Final = struct.Struct("=BxB13x")  # tc_u32_sel: flags, number of keys
_KEY: Final = struct.Struct("=4s4si4x")  # tc_u32_key: mask, value, offset
_MIRRED: Final = struct.Struct("=8xi8xiI")  # tc_mirred: verdict, action, index
_U32: Final = struct.Struct("=I")

_RTM_SETLINK, _RTM_NEWADDR, _RTM_NEWROUTE, _RTM_NEWRULE, _RTM_DELRULE = 19, 20, 24, 32, 33
_RTM_NEWQDISC, _RTM_NEWTFILTER, _RTM_DELTFILTER = 36, 44, 45
_NLM_F_REQUEST, _NLM_F_ACK, _NLM_F_EXCL, _NLM_F_CREATE = 1, 4, 0x200, 0x400
_NEW: Final = _NLM_F_CREATE | _NLM_F_EXCL
_IFF_UP, _IFLA_IFNAME, _IFLA_MTU, _IFLA_TXQLEN, _IFLA_AF_SPEC = 1, 3, 4, 13, 26
_IFLA_INET6_ADDR_GEN_MODE, _IN6_ADDR_GEN_MODE_NONE = 8, b"\1"
_IFA_ADDRESS, _IFA_LOCAL, _IFA_F_NODAD = 1, 2, 2
_RTA_DST, _RTA_OIF, _RTA_PREFSRC = 1, 4, 7
_RTPROT_BOOT, _RT_SCOPE_LINK, _RT_SCOPE_HOST, _RTN_UNICAST, _RTN_LOCAL = 3, 253, 254, 1, 2
_FRA_DST, _FRA_SRC, _FRA_IIFNAME, _FRA_PRIORITY, _FR_ACT_TO_TBL = 1, 2, 3, 6, 1
_CLSACT_HANDLE, _TC_H_CLSACT, _CLSACT_EGRESS = 0xFFFF0000, 0xFFFFFFF1, 0xFFFFFFF3
_TCA_KIND, _TCA_OPTIONS, _TCA_U32_SEL, _TCA_U32_ACT, _TC_U32_TERMINAL = 1, 2, 5, 7, 1
_TCA_MIRRED_PARMS, _TCA_EGRESS_REDIR, _TCA_INGRESS_REDIR, _TC_ACT_STOLEN = 2, 1, 3, 4
_ETH_P_ALL, _ETH_P_IPV6, _IPV6_TARGET_AT = 3, 0x86DD, 24
_LOOPBACK_INDEX: Final = 1
_FIRST_U32_TABLE: Final = 0x800 << 20


class Rtnetlink:
    """A context manager for the network namespace in which it is created.  Every method blocks, and raises OSError."""

    def __init__(self) -> None:
        self._sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE)
        self._sock.settimeout(_TIMEOUT_S)

    def __enter__(self) -> Rtnetlink:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the netlink socket."""
        self._sock.close()

    def rename(self, device: str, name: str) -> None:
        """ip link set DEVICE name NAME"""
        self._set_link(device, 0, _attribute(_IFLA_IFNAME, _text(name)))

    def set_sizes(self, device: str, mtu_bytes: int, queue_packets: int) -> None:
        """ip link set DEVICE mtu MTU_BYTES txqueuelen QUEUE_PACKETS"""
        self._set_link(device, 0, _number(_IFLA_MTU, mtu_bytes) + _number(_IFLA_TXQLEN, queue_packets))

    def omit_link_local(self, device: str) -> None:
        """ip link set DEVICE addrgenmode none"""
        mode = _attribute(_IFLA_INET6_ADDR_GEN_MODE, _IN6_ADDR_GEN_MODE_NONE)
        self._set_link(device, 0, _attribute(_IFLA_AF_SPEC, _attribute(socket.AF_INET6, mode)))

    def set_up(self, device: str) -> None:
        """ip link set DEVICE up"""
        self._set_link(device, _IFF_UP, b"")

    def add_address(self, device: str, address: str) -> None:
        """ip address add ADDRESS dev DEVICE [nodad]"""
        family, packed, bits = _prefix(address)
        head = _ADDRESS.pack(family, bits, _IFA_F_NODAD if family == socket.AF_INET6 else 0, _index(device))
        body = head + _attribute(_IFA_LOCAL, packed) + _attribute(_IFA_ADDRESS, packed)
        self._request(f"add the address {address}", _RTM_NEWADDR, _NEW, body)

    def add_route(self, target: str, device: str, table: int, *, source: str = "", is_local: bool = False) -> None:
        """ip route add [local] TARGET dev DEVICE table TABLE [src SOURCE]"""
        family, packed, bits = _prefix(target)
        scope, kind = (_RT_SCOPE_HOST, _RTN_LOCAL) if is_local else (_RT_SCOPE_LINK, _RTN_UNICAST)
        body = _ROUTE.pack(family, bits, table, _RTPROT_BOOT, scope if family == socket.AF_INET else 0, kind)
        body += _attribute(_RTA_DST, packed) + _number(_RTA_OIF, _index(device))
        if source:
            body += _attribute(_RTA_PREFSRC, socket.inet_pton(family, source))
        self._request(f"add a route to {target}", _RTM_NEWROUTE, _NEW, body)

    def add_rule(
        self, family: int, priority: int, table: int, *, incoming: str = "", source: str = "", target: str = ""
    ) -> None:
        """ip rule add pref PRIORITY [iif INCOMING] [from SOURCE] [to TARGET] lookup TABLE"""
        attributes, bits = _number(_FRA_PRIORITY, priority), {_FRA_DST: 0, _FRA_SRC: 0}
        if incoming:
            attributes += _attribute(_FRA_IIFNAME, _text(incoming))
        for side, address in ((_FRA_DST, target), (_FRA_SRC, source)):
            if address:
                _, packed, bits[side] = _prefix(address)
                attributes += _attribute(side, packed)
        head = _RULE.pack(family, bits[_FRA_DST], bits[_FRA_SRC], table, _FR_ACT_TO_TBL)
        self._request("add a routing rule", _RTM_NEWRULE, _NEW, head + attributes)

    def delete_rule(self, family: int, priority: int) -> None:
        """ip rule del pref PRIORITY"""
        body = _RULE.pack(family, 0, 0, 0, 0) + _number(_FRA_PRIORITY, priority)
        self._request("delete a routing rule", _RTM_DELRULE, 0, body)

    def redirect_ipv6(self, device: str, target: str, other: str) -> None:
        """Send the packets that leave `device` for the IPv6 address `target` through the device `other` instead.

        tc qdisc add dev DEVICE clsact
        tc filter add dev DEVICE egress protocol ipv6 prio 1 u32 match ip6 dst TARGET
            action mirred egress redirect dev OTHER
        """
        self.add_clsact(_index(device))
        packed = socket.inet_pton(socket.AF_INET6, target)
        pattern = {_IPV6_TARGET_AT + at: (b"\xff" * 4, packed[at : at + 4]) for at in range(0, len(packed), 4)}
        self._add_u32(_index(device), 0, pattern, _redirect(_TCA_EGRESS_REDIR, _index(other)))

    def add_clsact(self, index: int) -> None:
        """tc qdisc add dev DEVICE clsact

        This and the following methods take the device's index, and so can be called from another namespace.
        """
        qdisc = _TC.pack(index, _CLSACT_HANDLE, _TC_H_CLSACT, 0) + _attribute(_TCA_KIND, _text("clsact"))
        self._request("add a clsact qdisc (module sch_ingress)", _RTM_NEWQDISC, _NEW, qdisc)

    def add_filter(self, index: int, number: int, pattern: Mapping[int, tuple[bytes, bytes]], *, turns: bool) -> None:
        """Exempt packets from later filters, or with `turns` have the device receive them instead of sending them.

        `number` is below 0x800, the number of `redirect_ipv6`.  `pattern`: a mask and a value of 4 bytes, by offset.

        tc filter add dev DEVICE egress prio 1 handle ::NUMBER u32 match ... [action mirred ingress redirect dev DEVICE]
        """
        self._add_u32(index, number, pattern, _redirect(_TCA_INGRESS_REDIR, index) if turns else b"")

    def delete_filter(self, index: int, number: int) -> None:
        """tc filter del dev DEVICE egress prio 1 handle 800::NUMBER u32"""
        body = _filter_head(index, _FIRST_U32_TABLE | number) + _attribute(_TCA_KIND, _text("u32"))
        self._request("delete a filter", _RTM_DELTFILTER, 0, body)

    def _add_u32(self, index: int, number: int, pattern: Mapping[int, tuple[bytes, bytes]], actions: bytes) -> None:
        keys = [_KEY.pack(mask, value, at) for at, (mask, value) in pattern.items()]
        selector = _attribute(_TCA_U32_SEL, _SELECTOR.pack(_TC_U32_TERMINAL, len(keys)) + b"".join(keys))
        body = _filter_head(index, number) + _of_kind("u32", actions + selector)
        self._request("add a filter (modules cls_u32 and act_mirred)", _RTM_NEWTFILTER, _NEW, body)

    def _set_link(self, device: str, flags: int, attributes: bytes) -> None:
        self._request(f"configure {device}", _RTM_SETLINK, 0, _LINK.pack(_index(device), flags, flags) + attributes)

    def _request(self, what: str, kind: int, flags: int, body: bytes) -> None:
        self._sock.send(_HEADER.pack(_HEADER.size + len(body), kind, _NLM_F_REQUEST | _NLM_F_ACK | flags, 0, 0) + body)
        ((_, acknowledgement),) = messages(self._sock.recv(_REPLY_BYTES))
        if error := -struct.unpack_from("=i", acknowledgement)[0]:
            raise OSError(f"the network of the process could not be made: cannot {what}: {os.strerror(error)}")


def _index(device: str) -> int:
    return socket.if_nametoindex(device)


def _filter_head(index: int, handle: int) -> bytes:
    protocol = _ETH_P_IPV6 if index == _LOOPBACK_INDEX else _ETH_P_ALL
    return _TC.pack(index, handle, _CLSACT_EGRESS, 1 << 16 | socket.htons(protocol))


def _redirect(how: int, index: int) -> bytes:
    parameters = _attribute(_TCA_MIRRED_PARMS, _MIRRED.pack(_TC_ACT_STOLEN, how, index))
    return _attribute(_TCA_U32_ACT, _attribute(1, _of_kind("mirred", parameters)))  # actions are numbered from 1


def _prefix(address: str) -> tuple[socket.AddressFamily, bytes, int]:
    """Family, bytes and prefix length of "10.0.0.1/8", or of a host such as "::1"."""
    host, _, bits = address.partition("/")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    packed = socket.inet_pton(family, host)
    if bits and not (bits.isdecimal() and int(bits) <= 8 * len(packed)):
        raise OSError(f"{address} has no valid prefix length")
    return family, packed, int(bits) if bits else 8 * len(packed)


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def _number(kind: int, value: int) -> bytes:
    return _attribute(kind, _U32.pack(value))


def _text(name: str) -> bytes:
    return os.fsencode(name) + b"\0"


def _of_kind(name: str, options: bytes) -> bytes:
    """The attributes of a filter or an action; both number them alike."""
    return _attribute(_TCA_KIND, _text(name)) + _attribute(_TCA_OPTIONS, options)
