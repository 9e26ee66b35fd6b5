"""/mfs: the files of every node, for users and for processes that have moved."""

import contextlib
import os
import signal
from collections.abc import Iterator
from functools import partial

import pytest

from migrated.mfs.server.caching.attr_leases import ATTR_LEASE_S, is_settled
from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.clusters import ask as request
from tests.support.clusters import wait_for_map
from tests.support.placed_lab import processes_named, send_signal
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
CONFIG = "/etc/openmosix/openmosix.toml"
MOUNT_POINT = "/run/openmosix/mnt/mfs"
NAMES = ["here", "home", "lastexec", "magic", "selected"]


@pytest.fixture
def everywhere(cluster: Cluster) -> Cluster:
    """The cluster, when every node shows the files of all."""
    for node in cluster.nodes.values():
        node.path_of("/tmp/which").write_text(f"node {node.number}")
    for node in cluster.nodes.values():
        node.wait_for(partial(shows_all, node), "the files of all nodes")
    return cluster


def shows_all(node: Node) -> bool:
    return (
        says(node, "ls /mfs").split() == ["1", "2", "3", *NAMES]
        and says(node, "cat /mfs/?/tmp/which").count("node") == 3
    )


def says(node: Node, script: str, user: str | None = None) -> str:
    """What a shell on the node prints, errors included."""
    return node.run(["sh", "-c", f"exec 2>&1; {script}"], user=user, check=False).stdout.strip()


@pytest.fixture
def declared(everywhere: Cluster) -> Iterator[Cluster]:
    """Node 2 takes om of the other nodes for its own."""
    other = everywhere.nodes[2]
    usual = other.path_of(CONFIG).read_text()

    def reload(settings: str) -> None:
        other.path_of(CONFIG).write_text(settings)
        boot_id = request(other, "status")["boot_id"]
        assert request(other, "reload")["changed"]
        other.wait_for(lambda: request(other, "status")["boot_id"] != boot_id, "the restart")
        wait_for_map(everywhere)
        for node in everywhere.nodes.values():
            node.wait_for(partial(shows_all, node), "the files of all nodes")

    reload(f'{usual}[accounts]\nsame_people = ["om"]\n')
    yield everywhere
    reload(usual)


def test_a_declared_user_has_only_the_permissions_of_the_remote_account(declared: Cluster) -> None:
    home, other, third = declared.nodes.values()
    secret = other.path_of("/home/user/of-root")
    secret.write_text("secret")
    secret.chmod(0o600)
    assert says(home, "cat /mfs/2/home/user/of-root", "om") == "cat: /mfs/2/home/user/of-root: Permission denied"
    assert says(home, "cat /mfs/2/home/user/of-root") == "secret"
    os.chown(secret, 0, 4)
    secret.chmod(0o640)
    as_member = "setpriv --reuid 1000 --regid 4 --clear-groups"  # a group that the user does not have on node 2
    assert "Permission denied" in says(home, f"{as_member} cat /mfs/2/home/user/of-root")
    assert "Permission denied" in says(home, "touch /mfs/2/etc/new", "om")
    assert says(home, "echo text > /mfs/2/home/user/made; mkdir -m 700 /mfs/2/home/user/inner", "om") == ""
    made = os.stat(other.path_of("/home/user/made"))
    assert (made.st_uid, made.st_gid, made.st_size) == (1000, 1000, 5)
    other.path_of("/home/user/made").chmod(0o600)
    with start(home, PYTHON, "/tmp/answers.py", user="om") as guest:
        migrate(home, guest, 3, "om")
        assert [ask(guest, f"read /mfs/{path}") for path in ("2/home/user/made", "here/tmp/which")] == [
            "text",
            "node 3",
        ]
    accounts = third.path_of("/etc/passwd")
    usual = accounts.read_text()
    try:
        accounts.write_text(usual.replace("\nom:", "\neva:"))
        third.wait_for(lambda: "denied" in says(third, "cat /mfs/2/home/user/made", "eva"), "the denial for eva")
    finally:
        accounts.write_text(usual)
    assert says(home, "mv /mfs/2/home/user/made /mfs/3/tmp/moved && cat /mfs/3/tmp/moved", "om") == "text"
    assert not other.path_of("/home/user/made").exists()
    assert says(home, "rmdir /mfs/2/home/user/inner && ls /mfs/2/home/user", "om") == "of-root"
    assert says(home, f"find /mfs/2/proc /mfs/2{MOUNT_POINT} -mindepth 1", "om") == ""
    assert "No such file" in says(home, f"ls /mfs/2{MOUNT_POINT}/nodes")


def test_a_node_does_not_export_an_mfs_that_it_has_mounted_later(everywhere: Cluster) -> None:
    home, other, _ = everywhere.nodes.values()
    other.run(["umount", "--lazy", MOUNT_POINT])
    other.wait_for(partial(shows_all, other), "its new mount")
    assert says(home, f"ls -A /mfs/2{MOUNT_POINT} /mfs/2/run/openmosix/hpc").split() == [
        "/mfs/2/run/openmosix/hpc:",
        f"/mfs/2{MOUNT_POINT}:",
    ]
    assert "No such file" in says(home, f"ls /mfs/2{MOUNT_POINT}/nodes")


def test_a_program_that_walks_the_root_stays_on_its_node(everywhere: Cluster) -> None:
    home, host = everywhere.nodes[1], everywhere.nodes[2]
    # Of the directories that the nodes share with this machine, which are large, none is entered.
    walk = "find / -regextype egrep ! -regex '/|/(mfs|run|tmp|var)(/.*)?' -prune -o -name which -print 2>/dev/null"
    with start(home, PYTHON, "/tmp/answers.py", user="om") as guest:
        migrate(home, guest, 2, "om")
        assert [says(node, walk) for node in (home, host)] == ["/tmp/which"] * 2
        assert ask(guest, f"run find /mfs {MOUNT_POINT} -mindepth 1 -maxdepth 1") == ""
        assert ask(guest, "read /mfs/here/tmp/which") == "node 2"
    assert says(home, "find /mfs/[0-9] -maxdepth 2 -name which").split() == [f"/mfs/{n}/tmp/which" for n in (1, 2, 3)]


def test_a_job_that_leaves_before_home_has_mounted_gets_the_mfs_of_its_host(everywhere: Cluster) -> None:
    home = everywhere.nodes[1]
    with start(home, PYTHON, "/tmp/answers.py", user="om") as guest:
        (client,) = processes_named(home, "om-mfs-client")
        send_signal(home, client, signal.SIGTERM)  # it unmounts, and the daemon starts another within a second
        home.wait_for(lambda: client not in processes_named(home, "om-mfs-client"), "the end of the client")
        migrate(home, guest, 2)
        home.wait_for(partial(shows_all, home), "the new mount")
        assert ask(guest, "read /mfs/here/tmp/which") == "node 2"


def test_concurrent_writes_are_there_after_close(everywhere: Cluster) -> None:
    home, data = everywhere.nodes[1], os.urandom(4 << 20)
    home.path_of("/tmp/data").write_bytes(data)
    copies = [(node, size) for node in (2, 3) for size in (1000, 4096, *range(1 << 20, (1 << 20) + 20))]
    jobs = [f"dd status=none bs={size} if=/tmp/data of=/mfs/{node}/tmp/copy{size} &" for node, size in copies]
    assert says(home, f"{' '.join(jobs)} wait", "om") == ""
    for node, size in copies:
        copy = everywhere.nodes[node].path_of(f"/tmp/copy{size}")
        assert copy.read_bytes() == data
        copy.unlink()


def test_small_writes_arrive_while_the_file_stays_open(everywhere: Cluster) -> None:
    home, other = everywhere.nodes[1], everywhere.nodes[2]
    script = "exec 3> /mfs/2/tmp/log; for n in 1 2 3 4; do echo $n >&3; done; echo ready; read go"
    with start(home, "/bin/sh", "-c", script, user="om"):
        other.wait_for(lambda: other.path_of("/tmp/log").read_text() == "1\n2\n3\n4\n", "all lines")


def test_here_and_home_follow_a_process(everywhere: Cluster) -> None:
    home = everywhere.nodes[1]
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        for place, here in ((2, 2), (3, 3), ("home", 1)):
            migrate(home, process, place, "om")
            assert ask(process, "run cat /mfs/here/tmp/which") == f"node {here}"
            assert ask(process, "read /mfs/home/tmp/which") == "node 1"
            assert says(everywhere.nodes[here], "readlink /mfs/home") == str(here)
            assert ask(process, "read /mfs/3/tmp/which") == "node 3"


WHERE = "os.readlink('/mfs/here')"


@pytest.mark.parametrize(
    "change",
    [
        "os.mkdir('/mfs/home/tmp/made-away')",
        "os.pwrite(fd, b'once', 0)",
        slow("os.write(fd, b'once')"),
        slow("os.ftruncate(fd, 4)"),
        slow("os.fchmod(fd, 0o600)"),
        slow("os.utime(fd)"),
        slow("os.copy_file_range(os.open('/mfs/3/tmp/which', os.O_RDONLY), fd, 4)"),
        slow("os.unlink(path)"),
    ],
)
def test_a_process_comes_home_before_it_changes_another_nodes_file(everywhere: Cluster, change: str) -> None:
    home = everywhere.nodes[1]
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        ask(process, "(fd := os.open(path := '/mfs/3/tmp/changed', os.O_RDWR | os.O_CREAT | os.O_TRUNC))")
        migrate(home, process, 2, "om")
        assert ask(process, "open(path).read(), os.close(os.open('/mfs/here/tmp/own', os.O_CREAT))") == "('', None)"
        assert ask(process, WHERE) == "2"
        assert ask(process, change) in ("None", "4")
        assert ask(process, WHERE) == "1"
        assert " for writing" in home.run(["mosctl", "explain", str(process.pid)]).stdout


def test_a_killed_job_changes_nothing_through_mfs_after_an_outage(everywhere: Cluster) -> None:
    home, host = everywhere.nodes[1], everywhere.nodes[2]
    result, order = home.path_of("/tmp/result-of-rerun"), host.path_of("/tmp/go-on")
    script = (
        "exec 3>> /mfs/home/tmp/result-of-rerun 4< /mfs/2/tmp/go-on; echo ready; read go; echo waiting;"
        "until read go <&4; do :; done; echo late >&3; : > /mfs/2/tmp/went-on; read go"
    )
    order.write_text("")
    with start(home, "/bin/sh", "-c", script, user="om") as process:
        migrate(home, process, 2, "om")
        assert ask(process, "go") == "waiting"
        (body,) = (pid for pid in host.processes() if b"go-on" in command_of(host, pid))
        host.link("down")
        try:
            process.kill()
            process.wait(60)
            result.write_text("rerun\n")
            order.write_text("go\n")
            host.wait_for(lambda: has_begun_to_write(host, body), "its write")
        finally:
            host.link("up")
    host.wait_for(lambda: body not in host.processes(), "the end of the body")
    host.wait_for(partial(shows_all, host), "the files of all nodes")  # behind all that the connection had queued
    assert result.read_text() == "rerun\n"


def command_of(node: Node, pid: int) -> bytes:
    with contextlib.suppress(OSError):  # it has ended
        return node.path_of(f"/proc/{pid}/cmdline").read_bytes()
    return b""


def has_begun_to_write(host: Node, pid: int) -> bool:
    """On a slow machine, the lease may lapse first."""
    is_in_write = host.path_of(f"/proc/{pid}/syscall").read_text().startswith("1 ")
    return is_in_write or host.path_of("/tmp/went-on").exists() or "guest.held" in host.log()


def test_a_node_that_serves_no_files_is_left_alone(everywhere: Cluster) -> None:
    home, other = everywhere.nodes[1], everywhere.nodes[2]
    other.run(["mosctl", "nomfs"])
    home.wait_for(lambda: "Permission denied" in says(home, "cat /mfs/2/tmp/which"), "the end of node 2's service")
    assert says(other, "cat /mfs/1/tmp/which") == "node 1"
    other.run(["mosctl", "mfs"])
    home.wait_for(lambda: says(home, "cat /mfs/2/tmp/which") == "node 2", "the files of node 2")


def test_removal_of_a_name_under_lease_is_seen(everywhere: Cluster) -> None:
    home, other = everywhere.nodes[1], everywhere.nodes[2]
    file = other.path_of("/tmp/promised")
    file.touch()
    other.wait_for(lambda: is_settled(file.stat()), "the file to settle")
    assert says(home, "ls /mfs/2/tmp/promised") == "/mfs/2/tmp/promised"
    file.unlink()
    home.wait_for(lambda: "No such file" in says(home, "ls /mfs/2/tmp/promised"), "its end", ATTR_LEASE_S / 2)


def test_finding_a_later_file_invalidates_earlier_negative_lookups(everywhere: Cluster) -> None:
    home, other = everywhere.nodes[1], everywhere.nodes[2]
    other.path_of("/tmp/data").mkdir()
    script = (
        "cd /mfs/2/tmp; for n in $(seq 20); do test -e data/$n; done; echo ready;"
        " until test -e second; do :; done; test -e data/20"
    )
    with start(home, "/bin/sh", "-c", script, user="om") as process:
        other.path_of("/tmp/data/20").touch()
        other.path_of("/tmp/second").touch()
        assert process.wait(60) == 0


@pytest.mark.slow
def test_no_access_hangs_on_a_node_that_is_gone(everywhere: Cluster) -> None:
    home, other = everywhere.nodes[1], everywhere.nodes[2]
    other.path_of("/tmp/large").write_bytes(bytes(1 << 20))  # a small file would be sent with the reply to open
    with start(home, "/bin/sh", "-c", "exec 3< /mfs/2/tmp/large; echo ready; read go; cat <&3") as reader:
        assert reader.stdin is not None
        other.link("down")
        try:
            reader.stdin.write(b"go\n")
            assert reader.wait(60) == 1
            home.wait_for(lambda: "2" not in says(home, "ls /mfs").split(), "the end of node 2")
            assert says(home, "cat /mfs/3/tmp/which") == "node 3"
        finally:
            other.link("up")
    home.wait_for(lambda: says(home, "cat /mfs/2/tmp/which") == "node 2", "the files of node 2")


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_the_daemons_restart_leaves_no_dead_mount(everywhere: Cluster, number: int) -> None:
    home, host = everywhere.nodes[1], everywhere.nodes[2]
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        migrate(home, process, 2, "om")
        for node in (home, host):
            node.kill_daemon(number)
            node.start_daemon()
        home.wait_for(lambda: says(home, "cat /mfs/2/tmp/which") == "node 2", "the files of node 2 at home")
        home.wait_for(lambda: ask(process, "run cat /mfs/home/tmp/which") == "node 1", "the files of node 1 away")
        assert says(home, "grep -c fuse.mfs /proc/mounts") == "1"
        assert says(host, "grep -c fuse.mfs /proc/mounts") == "1"


@pytest.mark.slow
def test_a_plain_mount_becomes_a_link_once_no_job_needs_it(everywhere: Cluster) -> None:
    """The second change of the settings is what an upgrade does."""
    home, host = everywhere.nodes[1], everywhere.nodes[2]
    usual = {node: node.path_of(CONFIG).read_text() for node in (home, host)}

    def restart(added: str) -> None:
        for node, settings in usual.items():
            node.path_of(CONFIG).write_text(settings + added)
            node.kill_daemon(signal.SIGTERM)
            node.start_daemon()

    def wait_until_mounted_at(path: str) -> None:
        def is_mounted(node: Node) -> bool:
            return says(node, "findmnt -nt fuse.mfs -o target") == path and shows_all(node)

        for node in usual:
            node.wait_for(partial(is_mounted, node), f"the mount at {path}")

    restart("[mfs]\nplain_mount = true\n")
    wait_until_mounted_at("/mfs")
    with start(home, PYTHON, "/tmp/answers.py", user="om") as guest:
        migrate(home, guest, 2, "om")
        restart("")
        wait_until_mounted_at("/mfs")
        assert "/mfs is a plain mount" in says(home, "mosctl doctor 1")
        assert ask(guest, "read /mfs/here/tmp/which") == "node 2"
    wait_until_mounted_at(MOUNT_POINT)
