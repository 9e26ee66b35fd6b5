"""Each file of `make dist` starts the node at boot, and no step here enables a unit for it."""

import pytest

from tests.vm.machine import Machine
from tests.vm.packages import package
from tests.vm.pair import Pair, on
from tests.vm.waiting import PATIENCE_S

UNITS = "omdiscd.service openmosix.service"
# Fedora's systemd looks for init scripts in /etc/rc.d/init.d, and Debian's gets there by the link.
WITHOUT_CHKCONFIG = """
    rm -r /etc/init.d /lib/systemd/systemd-sysv-install /usr/sbin/update-rc.d /usr/sbin/invoke-rc.d
    ln -s rc.d/init.d /etc/init.d
    touch /etc/redhat-release
"""
ENABLE_WITH_AN_INIT_SCRIPT = """
    install -D /bin/true /etc/rc.d/init.d/ssh
    systemctl enable ssh.service
    rm -r /etc/rc.d
"""
REMOVE = {
    ".deb": "dpkg --remove openmosix",
    ".rpm": "rpm --erase openmosix",
    ".tar.xz": "openmosix-*/install --remove",
}
# Debian's rpm knows none of the installed packages, so it cannot check the dependencies.
INSTALL = {
    ".rpm": "rpm --install --nodeps package.rpm",
    ".tar.xz": "tar -xf package.tar.xz; openmosix-*/install",
}


def assert_runs(machine: Machine, prefix: str) -> None:
    assert machine.root(f"systemctl is-enabled {UNITS} openmosix-sleep.service").split() == ["enabled"] * 3
    machine.wait_until_ready()
    assert machine.root(f"systemctl is-active {UNITS} openmosix-checkpoints.service").split() == ["active"] * 3
    daemon = machine.root("readlink /proc/$(systemctl show --value -p MainPID omdiscd)/exe")
    assert daemon == f"{prefix}/lib/openmosix/python/python3"
    assert machine.address in machine.user("showmap")


def assert_is_complete(machine: Machine, prefix: str) -> None:
    machine.user(f"""
        test -s {prefix}/share/doc/openmosix/docs/tutorial.md
        make -n -C {prefix}/share/openmosix/examples
        {prefix}/lib/openmosix/venv/bin/python -c 'from compression import zstd; zstd.compress(b"page")'
        grep libzstd {prefix}/lib/openmosix/PARTS
    """)


def remove(machine: Machine, suffix: str) -> None:
    machine.root(REMOVE[suffix], timeout=3 * PATIENCE_S)
    assert machine.run(f"systemctl is-active {UNITS}").output.split() == ["inactive"] * 2


@on("single")
@pytest.mark.last
def test_every_package_starts_at_boot(pair: Pair) -> None:
    """The .deb was installed into the image, in a chroot. The others are installed on the running machine."""
    (machine,) = pair
    assert_runs(machine, "/usr")
    assert_is_complete(machine, "/usr")
    machine.root("cp -a /etc/openmosix settings")
    remove(machine, ".deb")
    machine.root(f"dpkg --purge openmosix; mv settings /etc/openmosix; {WITHOUT_CHKCONFIG}")
    assert "systemd-sysv-install: No such file" in machine.run(ENABLE_WITH_AN_INIT_SCRIPT).output

    for suffix, prefix in ((".rpm", "/usr"), (".tar.xz", "/usr/local")):
        assert machine.root("find /etc/systemd -name 'omdiscd*' -o -name 'openmosix*'") == ""
        machine.put(package(suffix), f"package{suffix}")
        machine.root(INSTALL[suffix], timeout=5 * PATIENCE_S)
        assert_runs(machine, prefix)
        assert_is_complete(machine, prefix)
        machine.power_off()
        machine.power_on()
        assert_runs(machine, prefix)
        remove(machine, suffix)
