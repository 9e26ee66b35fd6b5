"""With default settings, om of one node is a stranger to om of another, as a colleague with the same uid would be."""

import os
import shlex
import sys
from collections.abc import Iterator
from functools import partial

import pytest

from migrated.mfs.server.caching.attr_leases import ATTR_LEASE_S, is_settled
from migrated.mfs.server.impersonation import STRANGER_IDS
from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.e2e.files.test_cluster_files import everywhere, says
from tests.support.clusters import ask as request

__all__ = ["everywhere"]
pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
DENIED = "Permission denied"
FILES = """
    mkdir /tmp/oms; cd /tmp/oms; mkdir -m 700 closed; mkdir -m 750 groups
    for name in private of-group public closed/public groups/public; do echo $name > $name; done
    chmod 600 private; chmod 640 of-group; chmod 644 public */public; ln -s secret-target closed/link
"""


@pytest.fixture
def nodes(everywhere: Cluster) -> Iterator[list[Node]]:
    """On each, om has the FILES."""
    for node in everywhere.nodes.values():
        node.run(["sh", "-ec", FILES], user="om")
    for node in everywhere.nodes.values():  # /mfs may still have cached the directories of the previous test
        read = partial(says, node, "cat /mfs/[123]/tmp/oms/*/public")
        node.wait_for(lambda read=read: read().split() == ["closed/public", "groups/public"] * 3, "the new files")
    yield list(everywhere.nodes.values())
    for node in everywhere.nodes.values():
        node.run(["sh", "-c", "rm -rf /tmp/oms /tmp/scratch-of-*"])


def readable(directory: str) -> str:
    """A script that names those of the FILES that it can read."""
    return f"cd {directory}/tmp/oms; echo $(cat private of-group public closed/public groups/public 2>/dev/null)"


ALL = "private of-group public closed/public groups/public"


def test_a_stranger_has_the_rights_of_other(nodes: list[Node]) -> None:
    first, second, _ = nodes
    assert says(first, readable("/mfs/2"), "om") == "public"
    for change in ("echo x >> public", "rm -f public", "mv public moved", "touch new", "ls closed", "touch public"):
        assert DENIED in says(first, f"cd /mfs/2/tmp/oms; {change}", "om"), change
    assert "not permitted" in says(first, "chmod 644 /mfs/2/tmp/oms/private", "om")
    (people,) = (one for one in request(first, "doctor", node=2)["findings"] if one["check"] == "people")
    assert people["text"].startswith("users of this node are strangers there")
    assert says(second, readable("/mfs/2"), "om") == ALL
    assert says(second, f"unshare --user --map-current-user --uts sh -c {shlex.quote(readable('/mfs/2'))}", "om") == ALL


def test_a_stranger_gains_nothing_from_what_root_has_looked_up(nodes: list[Node]) -> None:
    first = nodes[0]
    as_om = "setpriv --reuid 1000 --regid 1000 --clear-groups"
    for use in ("cat closed/public", "cat groups/public", "stat closed/public", "readlink -v closed/link", "ls closed"):
        said = says(first, f"cd /mfs/2/tmp/oms; ls -lR >/dev/null && {use} >/dev/null && {as_om} {use}")
        assert said.endswith(DENIED), use


def test_a_directory_that_is_closed_later_hides_its_cached_names(nodes: list[Node]) -> None:
    first, second, _ = nodes
    second.wait_for(lambda: is_settled(second.path_of("/tmp/oms/public").stat()), "the file to settle")
    assert says(first, "cat /mfs/2/tmp/oms/public", "om") == "public"
    second.path_of("/tmp/oms").chmod(0o700)
    first.wait_for(lambda: DENIED in says(first, "cat /mfs/2/tmp/oms/public", "om"), "the denial", ATTR_LEASE_S / 2)


def test_a_stranger_owns_the_files_that_it_makes(nodes: list[Node]) -> None:
    first, second, third = nodes
    made = "/mfs/2/tmp/scratch-of-om"
    script = f"umask 77; mkdir {made}; cd {made}; echo a > file; echo b >> file; chmod 400 file; cat file"
    assert says(first, script, "om") == "a\nb"
    status = os.stat(second.path_of("/tmp/scratch-of-om/file"))
    assert status.st_uid == status.st_gid in STRANGER_IDS
    for other in (second, third):
        assert DENIED in says(other, f"cat {made}/file", "om")
    assert says(first, f"rm -rf {made}", "om") == ""


def test_a_guest_has_the_rights_that_it_has_at_home(nodes: list[Node]) -> None:
    home, host, _ = nodes
    with start(home, "/bin/sh", "-c", 'echo ready; while read -r line; do (eval "$line"); done', user="om") as guest:
        assert ask(guest, "umask 77; echo own > /mfs/2/tmp/scratch-of-guest; echo made") == "made"
        migrate(home, guest, 2, "om")
        for _ in range(2):  # in turns with the host's om, who has the same uid
            assert [ask(guest, readable(f"/mfs/{name}")) for name in ("home", "here", 3)] == [ALL, "public", "public"]
            assert [says(host, readable(f"/mfs/{number}"), "om") for number in (1, 2)] == ["public", ALL]
        assert ask(guest, "cd /mfs/here/tmp; echo more >> scratch-of-guest; echo $(cat scratch-of-guest)") == "own more"
        assert ask(guest, "readlink /mfs/here") == "2"


STEERS = """
import sys
from omprotocol.control import request
from omprotocol.errors import MosixError
node, pid = map(int, sys.argv[1:3])
def ask(verb, **args):
    return request("node.ask", {"node": node, "verb": verb, "args": args})
(row,) = ask("process.table", pid=pid)["rows"]
try:
    ask(sys.argv[3], pid=pid, start=row["start"], to="home", name="SIGKILL")
    print("done", row["command"])
except MosixError as error:
    print(error.code, row["command"])
"""


def test_a_stranger_steers_only_its_own_guests(nodes: list[Node]) -> None:
    home, host, third = nodes

    def steers(asker: Node, node: int, pid: int, verb: str) -> str:
        return asker.run([sys.executable, "-c", STEERS, str(node), str(pid), verb], user="om").stdout.strip()

    with start(home, PYTHON, "/tmp/answers.py", user="om") as job:
        migrate(home, job, 2, "om")
        (body,) = (row["pid"] for row in request(host, "process.table", guests="only")["rows"])
        assert steers(host, 1, job.pid, "process.signal") == "permission python3"
        assert steers(third, 2, body, "process.signal") == "permission python3"
        assert steers(home, 2, body, "guest.send") == f"done {PYTHON} /tmp/answers.py"
        home.wait_for(lambda: ask(job, "read /mfs/here/tmp/which") == "node 1", "its return")
