"""A process that is away looks up names through home's nscd, and stays away."""

import contextlib
from collections.abc import Iterator

import pytest

from omlab import desk
from omlab.process import PIPE, NodeProcess
from tests.e2e.conftest import IS_AWAY, PYTHON, ask, migrate, read_line, start
from tests.e2e.placement.test_placed_recovery import SLEEP, end_standing_jail, placed
from tests.support.clusters import configure, own_cluster, start_daemons, wait_for_map
from tests.support.fault_lab import LEASE_S
from tests.support.placed_lab import PLACING, PlacedLab

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
WITH_OWN_USERS = """\
mkdir -p /run/nscd /var/cache/nscd
{ cat /etc/passwd; echo ada:x:4242:4242::/:/bin/sh; } >/tmp/directory
mount --bind /tmp/directory /etc/passwd
exec "$@"
"""
"""Only nscd knows the user ada, as with a directory service that only root may ask."""
EVALUATES = """\
import grp, mmap, os, pwd, socket, sys
print("ready", flush=True)
for line in sys.stdin:
    try:
        print(eval(line), flush=True)
    except OSError as error:
        print(error.strerror, flush=True)
"""
LOOKUPS = "pwd.getpwuid(4242)[0], grp.getgrgid(1000)[0], socket.getaddrinfo('node1', 0)[0][4][0]"
ANSWERS = "('ada', 'om', '10.77.0.1')"
HAS_CACHE = "'/nscd/passwd' in open('/proc/self/maps').read()"


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[PlacedLab]:
    if missing := desk.missing_program():
        pytest.skip(missing)
    with own_cluster(2, f"{run_label}-names", start_daemon=False, real_time=True) as cluster:
        for node in cluster.nodes.values():
            configure(node, f'{PLACING}policy = "none"\n[migration]\nlease_s = {LEASE_S}\n')
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        made = PlacedLab(cluster)
        with made.home.popen(["unshare", "--mount", "sh", "-ec", WITH_OWN_USERS, "sh", *desk.nscd_command()]):
            made.home.wait_for(lambda: made.home.run(["id", "ada"]), "an answer of nscd")
            yield made


@contextlib.contextmanager
def away(lab: PlacedLab, how: str) -> Iterator[NodeProcess]:
    if how == "moved":
        with start(lab.home, PYTHON, "-c", EVALUATES, user="om") as process:
            migrate(lab.home, process, 2)
            yield process
    else:
        lab.wait_until_placing()
        with lab.home.popen(["mosrun", "-2", PYTHON, "-c", EVALUATES], user="om", stdin=PIPE, stdout=PIPE) as process:
            assert read_line(process) == "ready"
            assert lab.is_placed(process.pid)
            yield process


def open_files(lab: PlacedLab) -> int:
    listings = (node.run(["sh", "-c", "echo /proc/[0-9]*/fd/*"]).stdout for node in (lab.home, lab.host))
    return sum(len(one.split()) for one in listings)


@pytest.mark.parametrize("how", ["moved", "placed"])
def test_a_process_that_is_away_gets_the_answers_of_nscd(lab: PlacedLab, how: str) -> None:
    with away(lab, how) as process:
        assert ask(process, LOOKUPS) == ANSWERS
        before = open_files(lab)
        assert ask(process, "{pwd.getpwnam('ada')[2] for _ in range(100)}") == "{4242}"
        lab.home.wait_for(lambda: open_files(lab) < before + 50, "the end of the relays")
        assert ask(process, IS_AWAY) == "True"
        migrate(lab.home, process, "home")
        assert ask(process, LOOKUPS) == ANSWERS


def test_a_process_with_the_cache_asks_nscd_while_it_is_away_and_gets_the_cache_back(lab: PlacedLab) -> None:
    with start(lab.home, PYTHON, "-c", EVALUATES, user="om") as process:
        for _ in range(2):
            assert ask(process, LOOKUPS) == ANSWERS
            assert ask(process, HAS_CACHE) == "True"
            migrate(lab.home, process, 2)
            assert ask(process, LOOKUPS) == ANSWERS
            assert ask(process, f"{IS_AWAY}, {HAS_CACHE}") == "(True, False)"
            migrate(lab.home, process, "home")


def test_a_tree_that_was_forked_away_can_leave_again_after_a_lookup_at_home(lab: PlacedLab) -> None:
    with away(lab, "moved") as process:
        child = ask(process, "(os := __import__('os')).fork() or os._exit(os.read(os.pipe()[0], 1))")
        migrate(lab.home, process, "home")
        assert (ask(process, LOOKUPS), ask(process, HAS_CACHE)) == (ANSWERS, "True")
        migrate(lab.home, process, 2)
        assert (ask(process, LOOKUPS), ask(process, IS_AWAY)) == (ANSWERS, "True")
        assert ask(process, f"os.kill({child}, 9), os.wait()[1]") == "(None, 9)"


def test_a_process_with_the_cache_is_saved_and_asks_nscd_after_its_restart(lab: PlacedLab) -> None:
    with start(lab.home, PYTHON, "-c", EVALUATES, user="om") as process:
        assert ask(process, f"({LOOKUPS}), {HAS_CACHE}") == f"({ANSWERS}, True)"
        lab.home.run(["migrate", str(process.pid), "checkpoint", "job.ckpt"], user="om")
    restart = ["mosrun", "--restart", "job.ckpt", "--new-input", "--force"]
    assert lab.home.run(restart, user="om", data=f"{LOOKUPS}\n".encode()).stdout == f"{ANSWERS}\n"


@pytest.mark.parametrize("how", ["moved", "placed"])
def test_the_cache_of_sssd_cannot_be_mapped_away(lab: PlacedLab, how: str) -> None:
    lab.home.run(["install", "-D", "-m", "644", "/etc/passwd", cache := "/var/lib/sss/mc/passwd"])
    with away(lab, how) as process:
        assert ask(process, f"mmap.mmap(os.open({cache!r}, 0), 0, prot=mmap.PROT_READ)") == "No such device"
        assert ask(process, IS_AWAY) == "True"


def test_a_placed_job_that_has_looked_up_a_name_survives_its_host(lab: PlacedLab) -> None:
    with placed(lab, f"name=$(id -nu 4242); {SLEEP}; echo $name") as job:
        end_standing_jail(lab)
        job.until_recovered()
        assert job.finish() == (0, b"ada\n")
