"""One .deb on a Debian 12 with a compiler and Python, and on a minimal Debian 13, from installation to removal."""

import json
import re
import tomllib
from collections.abc import Iterator

import pytest

from tests.bundle.systems import System, built, join, minimal_debian_13, systems
from tests.vm.cache import CHECKOUT
from tests.vm.debian import tree

LIBRARY = "/usr/lib/openmosix"
OF_THE_SYSTEM = r"(ld-linux-x86-64|lib(c|m|dl|rt|pthread|util|gcc_s|stdc\+\+))\.so"


@pytest.fixture(scope="module")
def pair() -> Iterator[list[System]]:
    with systems(tree(12), minimal_debian_13()) as pair:
        for system in pair:
            system.apt_install(built("*.deb"))
        assert pair[1].root("command -v python3 criu cc ip || cut -d. -f1 /etc/debian_version") == "13"
        join(*pair)
        yield pair


def test_the_doctor_moves_places_and_restarts(pair: list[System]) -> None:
    for system in pair:
        passed = re.findall(r"^  ok +(\S+)", system.user("mosctl doctor"), re.MULTILINE)
        assert {"move", "placement", "checkpoint"} <= set(passed)


def test_a_build_spreads(pair: list[System]) -> None:
    home, _ = pair
    home.user("cp -r /usr/share/openmosix/examples .")
    build = "cd examples; make -s clean; {} make -s -j8 PARTS=24; sha256sum parts.a"
    alone = home.user(build.format("nomig"))

    def spreads() -> bool:
        """The first one may have ended before the host has its jail."""
        assert home.user(build.format("mostime 2>../report mosrun --wide")) == alone
        return bool(re.search(r"gcc: \d+ runs, \d+ away", home.user("cat report")))

    assert any(spreads() for _ in range(3))


def test_a_pool_spreads(pair: list[System]) -> None:
    home, _ = pair
    pool = f"python3 {home.put(CHECKOUT / 'tests/vm/programs/pool.py')} 2000000"
    alone = home.user(f"touch enough; nomig {pool}; rm enough")
    pid = home.start(f"mosrun --wide {pool}", "results")
    assert int(home.user(f"pgrep -c -P {pid}")) > int(home.user("nproc"))
    home.wait_until(f"pgrep -P {pid} | xargs -I@ cat /run/openmosix/hpc/pid/@/where | grep -qx 2")
    home.wait_until(f"(($(wc -l <results) > {home.user('wc -l <results')} + 1))")
    home.user("touch enough")
    home.wait_until(f"[ ! -e /proc/{pid} ]")
    assert home.user("sort -u results") == alone


def test_no_library_reaches_a_job(pair: list[System]) -> None:
    for home, host in (pair, pair[::-1]):
        for options in ("--wide", f"-{host.number}"):
            seen = home.user(f"mosrun {options} sh -c 'env; cat /proc/$$/maps'")
            assert "libc.so" in seen
            assert not re.findall(rf"^LD_.*|^PYTHONHOME.*|{LIBRARY}/(?!\S*/moscmd/wide_tools).*", seen, re.MULTILINE)


def test_only_the_c_and_cxx_runtime_come_from_the_system(pair: list[System]) -> None:
    """The loader looks into LD_LIBRARY_PATH early, and Debian 12 has all the libraries there."""
    load_all = "import ctypes, sys; [*map(ctypes.CDLL, sys.argv[1:])]; print(open('/proc/self/maps').read())"
    for system in pair:
        loaded = system.user(f"""
            cd {LIBRARY}; export LD_LIBRARY_PATH=/usr/lib/x86_64-linux-gnu
            venv/bin/python -c "{load_all}" $(find . -name '*.so') criu/lib/libcriu.so.2
            ldd criu/bin/criu
        """)
        files = set(re.findall(r" (/\S+\.so\S*)", loaded))
        assert f"{LIBRARY}/python/lib/libssl.so.3" in files
        assert not [file for file in files if not file.startswith(LIBRARY) and not re.search(OF_THE_SYSTEM, file)]


def test_every_command_starts_whatever_python_the_user_has(pair: list[System]) -> None:
    _, minimal = pair
    minimal.user("mkdir own; echo 'import os; os._exit(9)' | tee own/sitecustomize.py >own/argparse.py")
    for command in tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]["scripts"]:
        assert command in minimal.user(f"PYTHONHOME=~/own PYTHONPATH=~/own {command} --help")
    assert minimal.user("PYTHONVERBOSE=1 mosrun printenv PYTHONVERBOSE") == "1"


def test_the_view_its_history_and_the_monitor_work(pair: list[System]) -> None:
    _, minimal = pair
    view = minimal.start("openmosixview --no-browser", "address")
    address = minimal.user("grep -om1 'http://[^ ]*' address")
    fetch = "import sys, urllib.request as r; print(r.build_opener(r.HTTPCookieProcessor).open(sys.argv[1]).read())"
    assert "<title>" in minimal.user(f"{LIBRARY}/venv/bin/python -c '{fetch}' '{address}'; kill {view}")
    minimal.root("openmosixcollector -d; openmosixcollector -n 'a note'; openmosixcollector -k")
    assert "a note" in str(json.loads(minimal.root("openmosixcollector --export json")))
    on_a_terminal = f"{LIBRARY}/venv/bin/python -c 'import pty, sys; pty.spawn(sys.argv[1:])'"
    assert "N#" in minimal.user(
        f"(until grep -qs PID screen; do sleep 1; done; echo q) | TERM=xterm {on_a_terminal} mtop | tee screen"
    )


def test_every_part_has_a_version_and_a_licence(pair: list[System]) -> None:
    rows = [re.split("  +", line) for line in pair[1].user(f"sed 1,/^NAME/d {LIBRARY}/PARTS").splitlines()]
    assert {"criu", "python", "openssl", "uvloop", "libuv", "libzstd"} <= {name for name, *_ in rows}
    assert ("openssl", "in cryptography") in {(name, origin) for name, _, origin, _ in rows}
    assert not [name for name, version, _, licence in rows if not version[0].isdigit() or licence.startswith("see ")]


def test_removal_sends_a_guest_home_and_leaves_nothing(pair: list[System]) -> None:
    home, host = pair
    job = home.start("sh -c 'echo started; exec sleep 1000'", "output")
    home.user(f"migrate {job} 2")
    for system in (host, home):
        assert system.root("dpkg --verify openmosix") == ""
        system.root("apt-get purge -y openmosix")
        assert system.root("find /usr /etc /var/lib /run -iname '*openmosix*'") == ""
        assert home.root(f"readlink /proc/{job}/exe") == "/usr/bin/sleep"
