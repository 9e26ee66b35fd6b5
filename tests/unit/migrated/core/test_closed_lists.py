"""The lists of socket options and of ioctl requests have all that the kernel's headers have."""

import os
import re
import subprocess

import pytest

from migrated.core.inet_options import IP, IPV6, OPTIONS, SOCKET, TCP, UDP, option_name
from migrated.core.ioctl_requests import NAMES

pytestmark = pytest.mark.needs("cc")
VALUES = re.compile(r"PMTUDISC_|_DEFAULT_|_FL_|_TLV_|_REPAIR_O(N|FF)|MAXKEYLEN|_ENCAP_|MCAST_..CLUDE|_MSS_|_AO_[KM]")
"""These macros are values of options."""


def macros(*headers: str) -> str:
    included = [word for header in headers for word in ("-include", header)]
    command = ["cc", "-E", "-dM", *included, "-x", "c", os.devnull]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize(
    ("level", "header", "prefix"),
    [
        (SOCKET, "asm/socket.h", "SO"),
        (IP, "linux/in.h", "IP|MCAST"),
        (IPV6, "linux/in6.h", "IPV6"),
        (TCP, "linux/tcp.h", "TCP"),
        (UDP, "linux/udp.h", "UDP"),
    ],
)
def test_every_socket_option_is_decided(level, header, prefix):
    defined = re.findall(rf"#define ((?:{prefix})_\w+) (\d+)$", macros(header), re.MULTILINE)
    known = {int(number): name for name, number in defined if not VALUES.search(name)}
    assert len(known) > 5
    assert [name for number, name in known.items() if (level, number) not in OPTIONS] == []
    usual = {"_OLD": "", "_ORIGDSTADDR": "_RECVORIGDSTADDR"}
    for number, name in known.items():
        assert option_name(level, number) == re.sub("|".join(usual), lambda found: usual[found[0]], name)


def test_every_generic_ioctl_of_files_is_decided():
    headers = macros("linux/fs.h", "linux/fsverity.h", "linux/fsmap.h")
    known = set(re.findall(r"#define ((?:FI|FS_IOC_)\w+) _IO", headers))
    assert len(known) > 25
    assert known - set(NAMES.values()) == set()
