"""The verdicts that the doctor derives from its observations."""

from pathlib import Path

from migrated.core.compatibility import PROTOCOL, Profile
from omdiscd.configuration.config import NetworkSection
from omdiscd.core.admin import AdminSettings
from omdiscd.doctor import verdicts
from omdiscd.doctor.absent import check_overheard, check_strangers
from omdiscd.doctor.finding import Finding
from omdiscd.doctor.machine import fuse_timeouts
from omdiscd.doctor.overhearing import Overheard
from omdiscd.doctor.people import check_users

ALL_PATHS = ("discovery", "gossip", "unicast")
SOUND = Profile(PROTOCOL, (4, 2, 1))


def states(findings: list[Finding]) -> list[tuple[str, str]]:
    return [(finding.check, finding.state) for finding in findings]


def test_an_obstacle_is_put_down_to_its_cause() -> None:
    def judge(theirs: Profile, obstacle: str, release: str = "0.2.0") -> list[tuple[str, str]]:
        return states(verdicts.compatibility("0.2.0", SOUND, release, theirs, obstacle))

    assert judge(SOUND, "") == [("release", "ok"), ("processor", "ok")]
    assert judge(SOUND, "", "0.2.1") == [("release", "failed"), ("processor", "ok")]
    assert judge(SOUND, "lacks avx2") == [("release", "ok"), ("processor", "failed")]
    assert judge(Profile(PROTOCOL - 1), "protocol", "0.1.0") == [("release", "failed")]
    assert judge(Profile(PROTOCOL, (4, 1)), "CRIU") == [("release", "failed")]
    assert judge(Profile(PROTOCOL, problem="no CRIU"), "no CRIU") == [("release", "ok"), ("migration", "failed")]


def test_only_a_node_without_private_uids_needs_declared_accounts() -> None:
    own, theirs = [(1000, "ann"), (1001, "bob")], [(1000, "ann"), (1001, "eve")]
    assert check_users("", False, own, theirs).state == "ok"
    assert check_users("has none", True, own, own).state == "ok"
    refusing, old = check_users("has none", True, own, theirs), check_users(None, True, own, own)
    assert (refusing.state, old.state) == ("failed", "failed")
    assert refusing.text.endswith("takes only declared accounts; it refuses bob (uid 1001 is eve there)")


def test_lost_multicast_fails_only_where_it_is_relied_on() -> None:
    def multicast(network: NetworkSection, has_seeds: bool) -> str:
        return verdicts.datagrams(network, has_seeds, ["unicast"], ALL_PATHS)[0].state

    assert multicast(NetworkSection(), has_seeds=False) == "failed"
    assert (
        multicast(NetworkSection(), has_seeds=True)
        == multicast(NetworkSection(multicast=False), has_seeds=False)
        == "skipped"
    )


def test_the_side_with_the_closed_port_is_named() -> None:
    udp = verdicts.datagrams(NetworkSection(), False, ALL_PATHS[:2], ALL_PATHS)[1]
    assert udp.text.startswith("UDP 5428 does not arrive here;")
    (tcp,) = verdicts.streams({723: "", 4660: ""}, {723: "no answer", 4660: ""}, [])
    assert tcp.text.startswith("TCP 723 cannot be reached here (no answer)")


def test_a_cluster_of_one_is_reported() -> None:
    assert states(check_strangers([], True, NetworkSection())) == [("multicast", "failed")]
    assert states(check_strangers(["10.0.0.3"], True, NetworkSection())) == [("key", "failed")]
    assert check_strangers([], False, NetworkSection()) == []


def test_where_a_node_is_overheard_tells_the_cause() -> None:
    def cause(overheard: list[Overheard], received: list[int]) -> list[tuple[str, str]]:
        return states(check_overheard(overheard, received, ["eth0"], [], NetworkSection(), range(4661, 5428)))

    assert cause([], []) == []
    assert cause([Overheard(1, "eth1")], []) == [("interface", "failed")]
    assert cause([Overheard(1, "eth1"), Overheard(3, "eth0")], []) == [("firewall", "failed")]
    assert cause([Overheard(1, "eth0"), Overheard(3, "eth0")], [3]) == [("member", "failed")]


def test_each_switch_that_limits_a_node_is_named_once() -> None:
    def named(refusal: str | None, **switches: bool) -> list[str]:
        found = verdicts.switches(AdminSettings(**switches), refusal)
        return [one.text.split()[0] for one in found if one.state == "skipped"]

    assert named(None, nomfs=True) == []
    assert named("It is stopped.", stopped=True, stay=True) == ["openMosix"]
    assert named("It is drained.", drain=True, quiet=True) == ["drain", "quiet"]
    assert named("Lent.") == ["Lent."]


def test_a_fuse_timeout_is_a_problem(tmp_path: Path) -> None:
    assert fuse_timeouts(tmp_path) == []
    (tmp_path / "default_request_timeout").write_text("0\n")
    (tmp_path / "max_request_timeout").write_text("30\n")
    (problem,) = fuse_timeouts(tmp_path)
    assert problem.startswith("fs.fuse.max_request_timeout is 30,")
    assert "`sysctl fs.fuse.max_request_timeout=0`" in problem


def test_clocks_that_differ_are_told_apart_from_slow_answers() -> None:
    assert verdicts.clocks((100.0, 130.0), (101.0, 102.0)).state == "ok"
    assert verdicts.clocks((100.0, 130.0), (128.0, 129.0)).state == "ok"
    assert "60 s ahead of this node's" in verdicts.clocks((100.0, 101.0), (160.1, 160.9)).text
    assert "60 s behind this node's" in verdicts.clocks((100.0, 101.0), (40.1, 40.9)).text
    assert verdicts.clocks((100.0, 101.0), None).state == "skipped"
