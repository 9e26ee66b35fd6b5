"""On a host whose /usr differs, a guest sees the files of home, and large equal ones do not cross the network."""

from contextlib import closing

import pytest

from omlab.cluster import Cluster
from tests.e2e.conftest import ask, migrate, start
from tests.e2e.recalls.test_recall import where
from tests.support.clusters import wait_for_map
from tests.support.traffic import sent_bytes

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
SHELL = 'echo ready; while read -r line; do eval "$line" | tr "\\n" " "; echo; done'
LOOK = "cat /usr/include/*.h | md5sum; stat -Lc %d:%i:%Y /usr/bin/gcc"
COMPILE = "echo 'int main(void) { return 0; }' | gcc -x c -c -o /tmp/main.o - && md5sum </tmp/main.o"


@pytest.mark.slow
def test_a_compiler_runs_from_the_hosts_equal_files(run_label: str) -> None:
    with Cluster(2, name=f"{run_label}-usr", different_usr=True) as cluster:
        home, host = cluster.nodes.values()
        wait_for_map(cluster)
        with closing(start(home, "bash", "-c", SHELL, user="om")) as process:
            expected = [ask(process, line) for line in (LOOK, COMPILE)]
            assert host.run(["bash", "-c", LOOK]).stdout.split()[0] != expected[0].split()[0]
            migrate(home, process, 2)
            before = sent_bytes(home)
            assert [ask(process, line) for line in (LOOK, COMPILE)] == expected
            assert sent_bytes(home) - before < 5 << 20  # cc1 alone has 30 MB
            assert where(home, process) == 2
            host.path_of("/usr/local/of-the-host").touch()
            home.run(["install", "-d", "-o", "om", "/usr/local/installed"])
            assert ask(process, "echo new >/usr/local/installed/file; ls /usr/local | grep -c of-the-host") == "0 "
            assert (home.path_of("/usr/local/installed/file").read_text(), where(home, process)) == ("new\n", 2)
