"""Machines that lose their seed, get another address, or are shut out."""

import contextlib
import re

import pytest

from omdiscd.configuration.config import NetworkSection
from omlab.node import DAEMON_LOG, Node
from omlab.process import PIPE
from tests.support.clusters import ask, configure, map_states, own_cluster, start_daemons, wait_for_map
from tests.support.fault_lab import PYTHON
from tests.support.placed_lab import wait_until_placing
from tests.support.recovery_lab import CHAIN, Chain

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
STATE = "/var/lib/openmosix"
KEY = "/etc/openmosix/cluster.key"
NO_MULTICAST = "table inet t { chain i { type filter hook input priority 0; ip daddr 224.0.0.0/4 drop; }; }\n"


@pytest.mark.slow
def test_without_multicast_a_node_finds_the_cluster_although_its_seed_is_off(run_label: str) -> None:
    with own_cluster(3, f"{run_label}-seeds", start_daemon=False) as cluster:
        seed, second, third = cluster.nodes.values()
        for node in cluster.nodes.values():
            node.run(["nft", "-f", "-"], data=NO_MULTICAST.encode())
            configure(node, "" if node is seed else '[network]\nseeds = ["10.77.0.1"]\n')
        start_daemons(seed, second, third)
        wait_for_map(cluster)
        seed.wait_for(lambda: "All is well" in seed.run(["mosctl", "doctor", "2"]).stdout, "a good report")
        third.wait_for(lambda: "10.77.0.2" in third.path_of(f"{STATE}/known-nodes.json").read_text(), "the file")
        for node in cluster.nodes.values():
            node.kill_daemon()
        start_daemons(second, third)
        third.wait_for(lambda: map_states(third) == {2: "alive", 3: "self"}, "node 2")


@pytest.mark.slow
def test_without_a_configured_interface_a_node_finds_its_cluster_and_stays_in_it(run_label: str) -> None:
    other_network = """
        ip link add other up type veth peer name far; ip link set far up; ip addr add 10.78.200.6/24 dev other
        ip route flush exact 0/0; ip route add default dev eth1 metric 100; ip route add default via 10.78.200.1
        until ip link show other | grep -q 'state UP'; do sleep 0.1; done
    """
    with own_cluster(2, f"{run_label}-roaming", start_daemon=False) as cluster:
        laptop, server = cluster.nodes.values()

        def wait_for_server() -> None:
            laptop.wait_for(lambda: map_states(laptop) == {1: "self", 2: "alive"}, "the cluster on eth1")

        server.start_daemon(wait=False)
        laptop.run(["sh", "-ec", other_network])
        with contextlib.closing(laptop.popen(["omdiscd", "-n"], stdout=DAEMON_LOG, stderr=DAEMON_LOG)):
            laptop.wait_for(lambda: map_states(laptop) == {200 * 256 + 6: "self"}, "the start on the other network")
            laptop.run(["ip", "link", "del", "other"])
            wait_for_server()
            laptop.wait_for(lambda: "10.77.0.2" in laptop.path_of(f"{STATE}/known-nodes.json").read_text(), "the file")
            laptop.run(["sh", "-ec", other_network])
            assert ask(laptop, "reload") == {"changed": False}
            configure(laptop, "[balancing]\nautomatic = false\n")
            assert ask(laptop, "reload") == {"changed": True}
            laptop.wait_for(lambda: laptop.log().count("daemon.starting node=1 ") == 2, "the restart")
            wait_for_server()
            assert laptop.log().count("network.interface_changed") == 1


def test_a_clone_makes_its_own_node_key(run_label: str) -> None:
    with own_cluster(2, f"{run_label}-clones", start_daemon=False) as cluster:
        original, clone = (node.path_of(f"{STATE}/node.key") for node in cluster.nodes.values())
        cluster.nodes[1].start_daemon()
        key = original.read_bytes()
        clone.parent.mkdir(exist_ok=True)
        clone.touch(0o400)
        clone.write_bytes(key)
        cluster.nodes[2].start_daemon(wait=False)
        cluster.nodes[2].wait_for(lambda: clone.read_bytes() != key, "a new key")
        wait_for_map(cluster)
        assert original.read_bytes() == key


@pytest.mark.slow
def test_a_machine_that_was_removed_with_a_guest_is_told_how_to_join_again(run_label: str) -> None:
    with own_cluster(2, f"{run_label}-again") as cluster:
        home, host = cluster.nodes.values()
        wait_for_map(cluster)
        with home.popen(["sleep", "900"], user="om") as job:
            home.run(["migrate", str(job.pid), "2"])
            host.link("down")
            home.wait_for(lambda: map_states(home)[2] == "dead", "the absence of the host")
            host.wait_for(lambda: map_states(host)[1] == "dead", "the absence of home")
            home.run(["mosctl", "remove", "2"])
            home.wait_for(lambda: not ask(home, "away")["away"], "the recovery or the end of the job")
            host.link("up")
            # For a moment after the link is up, a connect can still fail with EHOSTUNREACH.
            connect = ["bash", "-c", f": <> /dev/tcp/{home.address}/{NetworkSection().peer_port}"]
            host.wait_for(lambda: host.run(connect), "a route to home")
            join = home.run(["mosctl", "invite"]).stdout.split()
            refusal = host.run(join, check=False).stderr
            advice = re.search(r"end them with '(kill -KILL \d+)'", refusal)
            assert advice, refusal
            host.run(["sh", "-c", advice[1]])
            host.wait_for(lambda: not ask(host, "guests")["guests"], "the end of the guest")
            assert "This machine is node 2 of the cluster" in host.run(join).stdout


def readdress(node: Node, last_byte: int) -> None:
    script = (
        f"ip -4 addr flush dev eth1; ip addr add 10.77.0.{last_byte}/16 dev eth1; ip route replace default dev eth1"
    )
    node.run(["sh", "-ec", script])


@pytest.mark.slow
@pytest.mark.parametrize("who", ["host", "home"])
def test_jobs_go_on_when_a_node_gets_another_address_and_a_third_takes_its_old_one(run_label: str, who: str) -> None:
    with own_cluster(3, f"{run_label}-address", start_daemon=False, real_time=True) as cluster:
        home, host, third = cluster.nodes.values()
        for node in cluster.nodes.values():
            configure(node, '[balancing]\npolicy = "none"\n[migration]\nrecover = false\n')
        home.path_of("/tmp/chain.py").write_bytes(CHAIN.read_bytes())
        start_daemons(home, host)
        home.wait_for(lambda: map_states(home) == {1: "self", 2: "alive"}, "the host")
        wait_until_placing(home)
        with (
            Chain(home, "moved") as chain,
            home.popen(["mosrun", "-2", "cat"], user="om", stdin=PIPE, stdout=PIPE) as cat,
        ):
            chain.move()
            changed = host if who == "host" else home
            readdress(changed, 42)
            numbers = {1: "self", 42: "alive"} if who == "host" else {2: "alive", 42: "self"}
            home.wait_for(lambda: map_states(home) == numbers, "the new number alone")
            assert chain.node == (42 if who == "host" else 2)
            readdress(third, changed.number)
            third.start_daemon()
            home.wait_for(lambda: map_states(home).get(changed.number) == "alive", "the third machine")
            chain.goes_on()
            cat.stdin.write(b"still here\n")
            assert cat.stdout.readline() == b"still here\n"
            if who == "host":
                host.run(["mosctl", "expel"])
            else:
                assert "can only come home" in home.run(["migrate", str(chain.pid), "1"], check=False).stderr
                home.run(["mosctl", "bring"])
            assert not ask(home, "away")["away"]
            assert cat.communicate(b"end\n")[0] == b"end\n"
            chain.ends()


@pytest.mark.timeout(300)  # a minute of steps, and twice that beside two other tests on one core
def test_a_removed_machine_loses_all_access_and_the_others_go_on(run_label: str) -> None:
    with own_cluster(4, f"{run_label}-remove", start_daemon=False) as cluster:
        home, admin, stolen, absent = cluster.nodes.values()
        for node in cluster.nodes.values():
            configure(node, '[balancing]\npolicy = "none"\n[migration]\nlease_s = 3\n')
            node.path_of("/tmp/chain.py").write_bytes(CHAIN.read_bytes())
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        absent.wait_for(
            lambda: absent.path_of(f"{STATE}/known-nodes.json").read_text().count("address") == 4, "its file"
        )
        absent.kill_daemon()
        admin.wait_for(lambda: map_states(admin)[4] == "dead", "the absence of node 4")
        old_key = home.path_of(KEY).read_bytes()
        with (
            Chain(home, "kept", "silent", "light") as kept,
            Chain(home, "recovered", "silent", "light") as recovered,
            Chain(home, "lost", "silent", "light", prefix=("mosrun", "--no-recovery")) as lost,
            Chain(stolen, "foreign", "silent", "light", prefix=("mosrun", "--no-recovery")) as foreign,
        ):
            for chain, to in (kept, 2), (recovered, 3), (lost, 3), (foreign, 2):
                chain.move(to)
            assert "only root" in admin.run(["mosctl", "remove", "3"], user="om", check=False).stderr
            assert "that is this node" in admin.run(["mosctl", "remove", "2"], check=False).stderr
            recovered.until_recoverable()
            done = admin.run(["mosctl", "remove", "node3"])
            lines = done.stdout.splitlines()
            assert done.stderr.splitlines() == lines[4:]
            assert [line.partition(": ")[0] for line in lines[4:7]] == [
                f"process {recovered.pid} of node 1 (om, {PYTHON} /tmp/chain.py /tmp/recovered silent light)"
                " on node 3 is recovered at home, or killed if that fails",
                f"process {lost.pid} of node 1 (om, {PYTHON} /tmp/chain.py /tmp/lost silent light) on node 3 is killed",
                f"process {foreign.pid} of node 3 (om, {PYTHON} /tmp/chain.py /tmp/foreign silent light) on node 2"
                " is killed",
            ]
            assert lines[7:] == ["Node 4 has not listed all its processes; see 'mosctl report' for losses there."]
            assert [(line[:6], line.rpartition(": ")[2]) for line in lines[:3]] == [
                ("node 3", "shut out"),
                ("node 1", "has the new key"),
                ("node 4", "gets the new key when it is heard again"),
            ]
            lost.was_killed()
            admin.wait_for(lambda: [one["home"] for one in ask(admin, "guests")["guests"]] == [1], "one guest less")
            recovered.until_home()
            recovered.ends()
            report = home.run(["mosctl", "report", "--node", "1"]).stdout
            assert re.search(r"^USER +HOME +LOST NODE +JOBS KILLED\nom +1 +3 +1$", report, re.MULTILINE)
            events = ask(home, "node.details")["events"]
            assert [(one["home"], one["target"], one["uid"]) for one in events if one["kind"] == "lost"] == [
                (1, 3, 1000)
            ]
            assert stolen.run(["ls", "/mfs/1/tmp"], check=False).returncode
            assert kept.node == 2
            kept.goes_on()

            absent.start_daemon(wait=False)
            home.wait_for(lambda: map_states(home) == {1: "self", 2: "alive", 4: "alive"}, "the return of node 4")
            assert [node.path_of(KEY).read_bytes() == old_key for node in cluster.nodes.values()] == [0, 0, 1, 0]
            admin.wait_for(
                lambda: not admin.run(["ls", "/mfs/1/tmp"], check=False).returncode, "/mfs under the new key"
            )
            assert "can only come home" in home.run(["migrate", str(kept.pid), "4"], check=False).stderr
            kept.move("home")
            kept.ends()
        assert not [one for one in ask(home, "doctor")["findings"] if "10.77.0.3" in str(one)]
        assert {row["node"] for row in ask(home, "node.table")["nodes"]} == {1, 2, 4}  # for the view and /metrics
        stolen.run(["mosctl", "stop"], check=False)
        assert "'mosctl start'" in stolen.run(home.run(["mosctl", "invite"]).stdout.split()).stdout
        wait_for_map(cluster)
