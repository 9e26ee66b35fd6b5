"""The interface that the daemon chooses, asked of the kernel in network namespaces of their own."""

import subprocess
import sys

import pytest

from tests.support.paths import CHECKOUT

SETUP = """
ip link set lo up
ip link add eth7 type veth peer name eth7p
ip addr add 10.88.0.5/16 dev eth7
ip link set eth7 up
ip link set eth7p up
"""
ASK = "import sys; from omdiscd.io.interfaces import default_interface; print(default_interface())"
LAPTOP = """
ip route add default via 10.88.0.1 metric 100
ip link add wlan7 up type veth peer name wlan7p; ip link set wlan7p up; ip addr add 10.89.0.5/16 dev wlan7
ip route add default via 10.89.0.1 metric 600
ip tuntap add tun7 mode tun; ip link set tun7 up; ip addr add 10.90.0.5/16 dev tun7
ip route add default via 10.90.0.1 metric 50
"""
TOWARDS = """
import fcntl, os, psutil, struct, sys, time
from omdiscd.configuration.interface_choice import interface_towards
fcntl.ioctl(os.open("/dev/net/tun", os.O_RDWR), 0x400454CA, struct.pack("16sH22x", b"tun7", 0x1001))  # TUNSETIFF
while not all(psutil.net_if_stats()[name].isup for name in ("tun7", "wlan7")):
    time.sleep(0.01)
print(interface_towards(sys.argv[1:]))
"""


@pytest.mark.lab
@pytest.mark.parametrize(
    ("route", "answer"),
    [
        ("ip route add default via 10.88.0.1", "eth7"),
        ("ip route add default dev eth7", "eth7"),
        ("ip route add 10.99.0.0/16 via 10.88.0.1", "no default route"),
        ("true", "no default route"),
    ],
)
def test_default_interface(route: str, answer: str) -> None:
    assert answer in answer_after(route, ASK)


@pytest.mark.lab
@pytest.mark.parametrize(
    ("change", "nodes", "answer"),
    [
        ("", "", "eth7"),
        ("", "10.88.0.6", "eth7"),
        ("", "10.88.0.5 10.89.0.6", "wlan7"),
        ("", "10.90.0.6", "tun7"),
        ("ip route add 10.91.0.0/16 via 10.89.0.1", "10.91.0.6", "wlan7"),
        ("ip link set eth7 down", "", "wlan7"),
    ],
)
def test_the_choice_between_cable_wifi_and_vpn(change: str, nodes: str, answer: str) -> None:
    assert answer_after(f"{LAPTOP}{change}", TOWARDS, nodes) == answer


def answer_after(commands: str, program: str, arguments: str = "") -> str:
    script = f"{SETUP}{commands}\nexec {sys.executable} -c '{program}' {arguments}"
    asked = subprocess.run(
        ["unshare", "-n", "/bin/sh", "-ec", script],
        capture_output=True,
        text=True,
        timeout=100,
        cwd=CHECKOUT,
        check=False,
    )
    return asked.stdout.strip() if asked.returncode == 0 else asked.stderr
