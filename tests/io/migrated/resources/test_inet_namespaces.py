"""The network namespaces of a migrated process, on machines with fallback tunnel devices or without IPv6."""

import ctypes
import os
import socket
import struct
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from migrated.linux import syscalls
from migrated.linux.ipv6 import WITHOUT_IPV6, has_ipv6
from migrated.resources.inet.addresses import Addresses
from migrated.resources.inet.namespaces import configure_body_network, create_proxy_namespace, home_addresses
from migrated.resources.inet.rtnetlink import Rtnetlink

pytestmark = pytest.mark.root
HOME = Addresses(
    {"eth0": ["10.1.0.7/24", "2001:db8::7/64"], "sit0": [], "tunl0": ["10.2.0.1/32"]},
    {"4": "10.1.0.7", "6": "2001:db8::7"},
)


def in_new_namespace(action: Callable[[], object]) -> str:
    """What `action` returns or raises in a child with a network namespace of its own."""
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        try:
            os.unshare(os.CLONE_NEWNET)
            os.write(writer, repr(action()).encode())
        except Exception as error:
            os.write(writer, repr(error).encode())
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader) as said:
        os.waitpid(child, 0)
        return said.read()


def configured_addresses() -> dict[str, list[str]]:
    """Set up both namespaces, and return the addresses that the body sees."""
    create_proxy_namespace()
    configure_body_network(os.open("/proc/self/ns/net", os.O_RDONLY), HOME)
    return {name: addresses for name, addresses in home_addresses().interfaces.items() if name in HOME.interfaces}


def test_fallback_tunnel_devices_do_not_prevent_the_setup() -> None:
    def with_devices() -> bool:
        for name in {"sit0", "tunl0", "gre0"} - {name for _, name in socket.if_nameindex()}:
            subprocess.run(["ip", "tuntap", "add", name, "mode", "tap"], check=True)  # a TAP blocks the name
        return configured_addresses() == HOME.interfaces

    assert in_new_namespace(with_devices) == "True"


def test_a_guest_gets_ipv6_on_a_host_that_has_disabled_it() -> None:
    def switched_off() -> bool:
        Path("/proc/sys/net/ipv6/conf/all/disable_ipv6").write_text("1")
        return configured_addresses() == HOME.interfaces

    assert in_new_namespace(switched_off) == "True"


def test_a_kernel_without_ipv6_gives_a_guest_ipv4() -> None:
    def without() -> tuple[bool, list[str]]:
        program = WITHOUT_IPV6 + struct.pack("=HBBI", 0x06, 0, 0, 0x7FFF0000)  # allow the rest
        buffer = ctypes.create_string_buffer(program, len(program))
        syscalls.seccomp(1, 0, struct.pack("=H6xQ", len(program) // 8, ctypes.addressof(buffer)))
        return has_ipv6(), configured_addresses()["eth0"]

    assert in_new_namespace(without) == "(False, ['10.1.0.7/24'])"


def test_netlink_requests_do_what_ip_and_tc_do() -> None:
    def shell(script: str) -> str:
        return subprocess.run(["sh", "-ec", script], check=True, capture_output=True, text=True).stdout

    def state_after(configure: Callable[[], object]) -> str:
        shell("ip tuntap add first mode tun")
        configure()
        return shell(
            "ip -d link show world | grep -Eo '(mtu|qlen|addrgenmode) [^ ]+|,UP'; ip -o address;"
            "for f in -4 -6; do ip -d $f rule; ip -d $f route show table 10; done; tc filter show dev lo egress"
        )

    def by_programs() -> None:
        commands = [
            "link set first name world",
            "link set world addrgenmode none mtu 9000 txqueuelen 7",
            "link set world up",
            "address add 10.1.0.7/24 dev world",
            "address add 2001:db8::7/64 dev world nodad",
            "route add 127.0.0.0/8 dev world table 10 src 10.1.0.7",
            "route add local default dev world table 10",
            "route add ::/0 dev world table 10 src 2001:db8::7",
            "rule add pref 5 from 10.0.0.1 to 10.2.0.0/16 lookup 255",
            "-6 rule add pref 10 iif world lookup 10",
            "rule del pref 0",
        ]
        redirect = "tc filter add dev lo egress protocol ipv6 prio 1 u32 match ip6 dst ::1/128"
        redirect += " action mirred egress redirect dev world"
        shell(";".join([*(f"ip {line}" for line in commands), "tc qdisc add dev lo clsact", redirect]))

    def by_netlink() -> None:
        with Rtnetlink() as network:
            network.rename("first", "world")
            network.omit_link_local("world")
            network.set_sizes("world", 9000, 7)
            network.set_up("world")
            network.add_address("world", "10.1.0.7/24")
            network.add_address("world", "2001:db8::7/64")
            network.add_route("127.0.0.0/8", "world", 10, source="10.1.0.7")
            network.add_route("0.0.0.0/0", "world", 10, is_local=True)
            network.add_route("::/0", "world", 10, source="2001:db8::7")
            network.add_rule(socket.AF_INET, 5, 255, source="10.0.0.1", target="10.2.0.0/16")
            network.add_rule(socket.AF_INET6, 10, 10, incoming="world")
            network.delete_rule(socket.AF_INET, 0)
            network.redirect_ipv6("lo", "::1", "world")

    expected = in_new_namespace(lambda: state_after(by_programs))
    assert "Egress Redirect to device world" in expected
    assert in_new_namespace(lambda: state_after(by_netlink)) == expected


def test_a_refused_netlink_request_says_what_was_asked() -> None:
    said = in_new_namespace(lambda: Rtnetlink().delete_rule(socket.AF_INET, 77))
    assert "cannot delete a routing rule: No such file or directory" in said
