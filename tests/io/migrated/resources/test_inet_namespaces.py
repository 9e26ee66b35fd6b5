"""The network namespaces of a migrated process, on machines with fallback tunnel devices or without IPv6."""

from __future__ import annotations

import ctypes
import os
import socket
import struct
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from migrated.core.addresses import Addresses
from migrated.linux import syscalls
from migrated.linux.ipv6 import WITHOUT_IPV6, has_ipv6
from migrated.resources.inet.namespaces import configure_body_network, create_proxy_namespace, home_addresses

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
            syscalls.unshare(syscalls.CLONE_NEWNET)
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
