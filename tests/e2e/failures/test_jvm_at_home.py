"""A Java virtual machine at home opens the counters of those that are away."""

import pytest

from omlab.process import PIPE
from tests.support.clusters import ask
from tests.support.recovery_lab import outlook, recovery_lab

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.needs("javac")]
WAITS = """
public class Waits {
    public static void main(String[] arguments) throws Exception {
        System.out.println();
        System.out.println(System.in.read());
    }
}
"""


@pytest.mark.slow
def test_it_neither_recalls_them_nor_waits_for_a_silent_host(run_label: str) -> None:
    with recovery_lab(f"{run_label}-jvm", "", "") as lab:
        home = lab.home
        home.path_of("/tmp/Waits.java").write_text(WAITS)
        home.run(["nomig", "javac", "/tmp/Waits.java"], user="om")
        with home.popen(["java", "-cp", "/tmp", "Waits"], user="om", stdin=PIPE, stdout=PIPE) as job:
            assert job.stdout.readline()
            ask(home, "migrate", pid=job.pid, to=2)
            home.run(["java", "-version"], user="om")
            assert outlook(home, job.pid)["where"] == 2
            lab.host.link("down")
            try:
                home.run(["timeout", "-s", "KILL", "30", "java", "-version"], user="om")
                assert f"{job.pid} Waits" in home.run(["timeout", "-s", "KILL", "30", "jps"], user="om").stdout
            finally:
                lab.host.link("up")
            assert job.communicate(b"A")[0] == b"65\n"
