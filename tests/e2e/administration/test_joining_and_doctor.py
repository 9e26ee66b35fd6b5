"""First steps of an administrator: joining nodes that have different keys, and diagnosing faults with the doctor."""

import json
import signal
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
CONFIG = "/etc/openmosix/openmosix.toml"
KEY = "/etc/openmosix/cluster.key"
QUICK = "[mfs]\nidentical = []\n"


@pytest.fixture
def lab(run_label: str) -> Iterator[Cluster]:
    with Cluster(3, name=f"{run_label}-join", start_daemon=False, same_key=False) as made:
        yield made
        print(made.logs())


def failures(node: Node, *words: str) -> dict[str, str]:
    """The text of each failed check, by its name."""
    done = node.run(["mosctl", "doctor", "--json", *words], check=False)
    found = {
        one["check"]: one["text"] for one in json.loads(done.stdout)["data"]["findings"] if one["state"] == "failed"
    }
    assert done.returncode == bool(found)
    return found


def refusal(node: Node, *argv: str, user: str | None = None) -> str:
    done = node.run(list(argv), user=user, check=False)
    assert done.returncode != 0
    return done.stderr


def rename_user(node: Node, name: str) -> None:
    passwd = node.path_of("/etc/passwd")
    passwd.write_text(passwd.read_text().replace("\nom:", f"\n{name}:"))


@pytest.mark.slow
def test_joining_and_the_doctor(lab: Cluster) -> None:
    first, second, third = lab.nodes.values()
    first.path_of(CONFIG).write_text(f'[network]\nlabel = "lab"\n{QUICK}')
    second.path_of(CONFIG).write_text(f'[network]\nlabel = "other"\n{QUICK}')
    third.path_of(CONFIG).write_text(QUICK)
    second.start_daemon(wait=False)
    first.start_daemon()
    assert set(failures(third)) == {"key", "daemon"}
    first.wait_for(lambda: "another cluster key" in failures(first).get("key", ""), "the stranger")

    assert "root" in refusal(first, "mosctl", "invite", user="om")
    (line,) = first.run(["mosctl", "invite"]).stdout.splitlines()
    assert 'sets label = "other", but the cluster has "lab"' in refusal(second, *line.split())
    second.path_of(CONFIG).write_text(QUICK)
    unreachable = refusal(second, *line.replace(f"{first.address}:", "10.77.0.99:").split())  # no node has it
    assert "Check that the machine is on and connected ('ping 10.77.0.99')" in unreachable
    assert "token" not in unreachable
    old_key = second.path_of(KEY).read_bytes()
    assert "This machine is node 2 of the cluster" in second.run(line.split()).stdout
    assert second.path_of(KEY).read_bytes() == first.path_of(KEY).read_bytes()
    assert second.path_of(f"{KEY}.old").read_bytes() == old_key
    assert "already used, by 10.77.0.2" in refusal(second, *line.split())
    assert line.rpartition("/")[2] not in lab.logs()

    # No daemon, no key and no /dev/fuse: it joins, says that it cannot take guests, and is not chosen.
    third.path_of("/dev/fuse").unlink()
    rename_user(third, "pat")
    token = first.run(["mosctl", "invite"]).stdout
    joined = third.run(["mosctl", "join", "-"], data=token.encode()).stdout
    assert "refuse" not in joined  # its uid 1000 has another name
    third.path_of("/etc/passwd").write_text(first.path_of("/etc/passwd").read_text())
    assert third.run(["mosctl", "status"]).stdout.startswith("up, but cannot take guests: /dev/fuse is missing")
    first.wait_for(lambda: "cannot take guests" in first.run(["mosctl", "status", "node3"]).stdout, "the status")
    assert "node 3 cannot take guests: /dev/fuse" in refusal(first, "mosrun", "-3", "true")
    assert "modprobe fuse" in failures(third, "3")["devices"]

    report = first.run(["mosctl", "doctor", "2"], user="om").stdout
    assert "a test process went there and back" in report
    assert "ok      checkpoint    a test process was saved and restarted" in report
    assert "ok      home-folders  on / (tmpfs)" in report
    assert report.endswith("All is well.\n")

    with first.popen(["sleep", "600"]) as job:
        first.run(["migrate", str(job.pid), "2"])
        line = third.run(["mosctl", "invite"]).stdout
        assert "(1 away, 0 as guests)" in refusal(first, *line.split())
        assert "(0 away, 1 as guests)" in refusal(second, *line.split())

    refuse = "tcp dport 4661-5427 reject with tcp reset"  # the kernel limits the rate of ICMP errors
    rules = f"chain input {{ type filter hook input priority 0; {refuse}; udp dport 1334 drop; }}"
    second.run(["nft", f"table ip firewall {{ {rules}; }}"])
    rename_user(second, "bob")  # which is no failure
    assert json.loads(first.run(["mosctl", "--json", "nproc"], user="om").stdout)["data"]["hosts"] == []
    # Datagrams received just before the firewall went up still count for a moment.
    found = first.wait_for(lambda: "multicast" in (now := failures(first)) and now, "the blocked multicast")
    assert set(found) == {"devices", "multicast", "tcp", "migration"}
    assert found["multicast"].startswith("UDP 1334 of 239.192.0.1 does not arrive there;")
    assert "cannot be reached there (Connection refused)" in found["tcp"]

    second.kill_daemon(signal.SIGTERM)
    first.wait_for(lambda: failures(first, "2").get("member", "").startswith("it is down"), "the stopped node")
