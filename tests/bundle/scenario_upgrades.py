"""Upgrades with jobs away, for each of the three formats."""

import contextlib
from collections.abc import Iterator

from tests.bundle.systems import System, built, join, meet, minimal_debian_13, systems
from tests.vm.debian import tree
from tests.vm.packages import previous_package

# Its children are born away, so it needs CRIU on both nodes to come home.
COUNTER = "nomig bash -c 'while echo $((++n)); do sleep 2; done'"
DAEMON = "/proc/$(cat /run/openmosix/omdiscd.pid)"
AS_ON_FEDORA = "rm -r /etc/init.d; touch /etc/redhat-release"


def assert_counts_on(home: System) -> None:
    home.wait_until(f"(($(wc -l <count) > {home.user('wc -l <count')} + 1))")
    lines = home.user("cat count").split()
    assert lines == [str(number) for number in range(1, len(lines) + 1)]


@contextlib.contextmanager
def upgrading(upgraded: System, other: System) -> Iterator[None]:
    """Each node has a job on the other meanwhile.  Afterwards the daemon must be new, and the jobs must come home."""
    jobs = [(home, host, home.start(COUNTER, "count")) for home, host in ((upgraded, other), (other, upgraded))]
    for home, host, pid in jobs:
        home.user(f"migrate {pid} {host.number}")
    before = upgraded.root(f"echo {DAEMON}")
    yield
    assert upgraded.root(f"echo {DAEMON}") != before
    assert upgraded.root(f"readlink {DAEMON}/exe").endswith("/lib/openmosix/python/python3")
    meet(upgraded, other)
    for home, host, pid in jobs:
        assert_counts_on(home)
        assert home.where(pid) == host.number
        home.user(f"migrate {pid} home")
        assert_counts_on(home)
        assert home.where(pid) == home.number
        home.user(f"kill {pid}")


def test_the_deb_replaces_the_packages_of_both_debian_releases() -> None:
    earlier = [previous_package(release) for release in (12, 13)]
    with systems(tree(12), tree(13)) as pair:
        for system, package in zip(pair, earlier, strict=True):
            system.apt_install(package)
        join(*pair)
        with upgrading(*pair):  # no job would leave between the two upgrades
            for system in pair:
                system.apt_install(built("*.deb"))
                meet(*pair)
                for home in pair:
                    assert_counts_on(home)
        for system in pair:
            assert system.root("dpkg --verify openmosix; ls /usr/lib/openmosix/venv/lib") == "python3.15"
            assert system.root(f"readlink {DAEMON}/exe") == "/usr/lib/openmosix/python/python3"


def test_the_rpm_and_the_archive_are_installed_replaced_and_removed() -> None:
    """Debian's rpm knows none of the installed packages, so it cannot check the dependencies."""
    with systems(tree(12, "rpm"), minimal_debian_13()) as (one, two):
        rpm = f"rpm --upgrade --nodeps --replacepkgs {one.put(built('*.rpm'))}"
        one.root(f"{AS_ON_FEDORA}; {rpm}; /etc/rc.d/init.d/openmosix start")
        two.root(f"{AS_ON_FEDORA}; umask 077; tar -xf {two.put(built('*.tar.xz'))}; openmosix-*/install")
        join(one, two)
        with upgrading(one, two):
            one.root(rpm)
        with upgrading(two, one):
            two.root("openmosix-*/install")
        for system, remove in ((one, "rpm --erase openmosix"), (two, "openmosix-*/install --remove")):
            system.root(f"test ! -e /etc/init.d; {remove}; test ! -e /run/openmosix/control")
            assert system.root("find /usr/{bin,lib,local,share} /etc/rc.d -ipath '*openmosix*' ! -type d") == ""
