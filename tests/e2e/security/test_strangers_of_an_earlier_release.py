"""/mfs works between the previous release and this one, whose files are closed to the other's users."""

import pytest

from tests.e2e.files.test_cluster_files import says
from tests.support.clusters import configure, own_cluster, start_daemons
from tests.support.releases import PREVIOUS_RELEASE, start_release

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.history]


def test_a_user_whom_its_node_does_not_introduce_is_a_stranger(run_label: str) -> None:
    with own_cluster(2, f"{run_label}-old-mfs", start_daemon=False) as lab:
        old, new = lab.nodes.values()
        configure(new, "[accounts]\nsame_people = true\n")
        for node in (old, new):
            node.run(["sh", "-c", "echo public > /tmp/public; umask 77; echo private > /tmp/private"], user="om")
        start_daemons(new)
        with start_release(old, PREVIOUS_RELEASE):
            old.wait_for(lambda: says(old, "cat /mfs/2/tmp/public", "om") == "public", "the new node's files")
            new.wait_for(lambda: says(new, "cat /mfs/1/tmp/public", "om") == "public", "the old node's files")
            assert says(old, "cat /mfs/2/tmp/private", "om").endswith("Permission denied")
            assert says(old, "cat /mfs/2/tmp/private") == "private"
            for node, other in (old, 2), (new, 1):
                assert says(node, f"cd /mfs/{other}/tmp; echo a > made; echo b >> made; cat made", "om") == "a\nb"
