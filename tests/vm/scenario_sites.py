"""What sites differ in: tunnel drivers, IPv6 switched off, homes on NFS with root_squash."""

import pytest

from tests.vm.job import Job
from tests.vm.machine import PROGRAMS, Machine
from tests.vm.pair import Pair, on
from tests.vm.waiver import WITHOUT_FEATURES, waive_features

ECHOES = f"python3 {PROGRAMS}/echoes.py"
WORKER = f"python3 {PROGRAMS}/worker.py idle"


def go_away(home: Machine, host: Machine, command: str = ECHOES) -> Job:
    job = home.start(command)
    job.goes_on()
    job.migrate(host.number)
    job.goes_on()
    return job


def come_home(job: Job) -> None:
    job.migrate("home")
    job.goes_on()


@on("12+12")
@pytest.mark.last
def test_moves_with_tunnel_devices_and_ipv6_switched_off(pair: Pair) -> None:
    one, two = pair
    # With the last setting every new namespace inherits the first two.
    settings = "net.ipv6.conf.all.disable_ipv6={0} net.core.devconf_inherit_init_net={0}"
    pair.each(lambda machine: machine.root(f"modprobe -a sit ipip ip_gre; sysctl -q {settings.format(1)}"))
    try:
        one.root("ip address add 10.78.0.1/32 dev tunl0; ip link set tunl0 up")
        come_home(go_away(one, two))
    finally:
        pair.each(lambda machine: machine.root(f"rmmod sit ipip ip_gre; sysctl -q {settings.format(0)}"))


@on("haswell+ivybridge")
@pytest.mark.last
def test_moves_to_and_from_a_kernel_without_ipv6(pair: Pair) -> None:
    _, without_ipv6 = pair
    waive_features(pair)

    def round_trip(home: Machine, host: Machine) -> None:
        job = go_away(home, host, f"{WITHOUT_FEATURES} {ECHOES}")
        come_home(job)
        if home is without_ipv6:
            assert {line.split()[0] for line in job.lines} == {"AF_INET"}

    pair.both_ways(round_trip)


@on("12+13")
def test_a_job_in_an_nfs_home_moves_or_is_told_of_root_squash(pair: Pair) -> None:
    one, two = pair
    one.root(
        """
        install -d /srv/homes /nfs; install -d -o om -g om -m 700 /srv/homes/om
        systemctl start nfs-server
        exportfs -o rw,root_squash,no_subtree_check 127.0.0.1:/srv/homes
        mount -t nfs 127.0.0.1:/srv/homes /nfs
        """
    )
    try:
        job = one.start(f"sh -c 'cd /nfs/om; exec {WORKER} 3>>log'")
        job.goes_on()
        refused = job.try_to_migrate(two.number)
        assert refused.status != 0
        assert "root may not access /nfs/om/log (NFS with root_squash)" in refused.output
        job.goes_on()
        one.user("chmod 711 /nfs/om")
        job.migrate(two.number)
        job.goes_on()
        come_home(job)
    finally:
        one.end_jobs()
        one.root("umount -l /nfs; exportfs -u 127.0.0.1:/srv/homes; systemctl stop nfs-server")
