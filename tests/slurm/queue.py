"""Sets up Slurm on a virtual node as the manual says, and uses it as an ordinary user."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from omlab.node import Node
from omlab.node_root import ORDINARY_HOME
from tests.support.clusters import ask

# A virtual node has an empty /var and no systemd.  These scripts do what Debian's packages and units would.
_INSTALL = """
install -d -o munge -g munge /run/munge /var/lib/munge /var/log/munge
install -d -o slurm -g slurm /var/lib/slurm /var/lib/slurm/slurmctld /var/lib/slurm/slurmd /var/log/slurm
setpriv --reuid munge --regid munge --clear-groups munged
mosctl slurm-config > /etc/slurm/slurm.conf
"""
_START = """
for hierarchy in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/systemd; do
    [ -e $hierarchy/cgroup.procs ] || continue
    mkdir -p $hierarchy/system.slice/$0.service
    echo $$ > $hierarchy/system.slice/$0.service/cgroup.procs
done
exec $0 -D -s
"""
FOLLOWS_S = 60.0
"""Within this time the queue follows a change of the cluster."""


class Queue:
    """The Slurm of `home`."""

    def __init__(self, home: Node) -> None:
        self.home = home

    def run(self, *argv: str, timeout_s: float = 60.0) -> str:
        """The output of a user's command."""
        return self.home.run(list(argv), user="om", directory=ORDINARY_HOME, timeout_s=timeout_s).stdout

    def file(self, name: str) -> Path:
        """A file in the user's directory."""
        return self.home.path_of(f"{ORDINARY_HOME}/{name}")

    def submit(self, script: str, *options: str) -> str:
        """Returns the job's id."""
        return self.run("sbatch", "--parsable", *options, "--wrap", script).strip()

    def refusal(self, *options: str) -> str:
        """What sbatch says against a job with these options; empty if it would be accepted."""
        done = self.home.run(["sbatch", "--test-only", *options, "--wrap", "true"], user="om", check=False)
        return done.stderr if done.returncode else ""

    def jobs(self, state: str) -> list[str]:
        """The ids of the jobs in that state, as in "running"."""
        return self.run("squeue", "--noheader", "--array", "--format=%i", f"--states={state}").split()

    def wait_until_running(self, count: int) -> list[str]:
        """Returns their ids."""
        self.home.wait_for(lambda: len(self.jobs("running")) == count, f"{count} running jobs", FOLLOWS_S)
        return self.jobs("running")

    def wait_for_cpus(self, count: int) -> None:
        """Wait until the reservation leaves so many processors."""
        wanted = f"Licenses=cpus:{4096 - count},"
        self.home.wait_for(lambda: wanted in self.run("scontrol", "show", "reservation"), wanted, FOLLOWS_S)

    def clear(self) -> None:
        """Cancel all jobs."""
        self.run("scancel", "--user=om")
        self.home.wait_for(lambda: not self.jobs("pending,running,completing"), "an empty queue")

    def cpu_s(self) -> tuple[float, float]:
        """The CPU time so far at home, that of slurmd included, and away."""
        groups = self.home.path_of("/sys/fs/cgroup")
        unified = groups if (groups / "cgroup.controllers").exists() else groups / "unified"
        at_home_us = int((unified / "system.slice/slurmd.service/cpu.stat").read_text().split()[1])
        rows = (row for counts in ask(self.home, "report")["nodes"].values() for row in counts["rows"])
        return at_home_us / 1e6, sum(row["cpu_s"] for row in rows if row["node"] != row["home"])


@contextlib.contextmanager
def slurm_on(home: Node) -> Iterator[Queue]:
    """Its daemons end with the node."""
    home.run(["sh", "-ec", _INSTALL])
    with contextlib.ExitStack() as stack:
        for name in ("slurmctld", "slurmd"):
            stack.enter_context(home.popen(["sh", "-ec", _START, name], stderr=f"/var/log/{name}.err"))
        queue = Queue(home)
        home.wait_for(lambda: queue.run("sinfo", "-ho%T") == "idle\n" and not queue.refusal(), "Slurm")
        yield queue
