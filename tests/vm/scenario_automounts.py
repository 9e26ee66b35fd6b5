"""A job that is away is the first to use an automount point."""

from tests.vm.job import Job
from tests.vm.machine import PROGRAMS, Machine
from tests.vm.pair import Pair, on

AFTER_SIGNAL = """
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
print("waiting", flush=True)
signal.sigwait({signal.SIGUSR1})
"""


def run_away(home: Machine, host: Machine, code: str, *, stays: bool) -> Job:
    """Move a Python program before it runs `code`.  `stays`: whether it must still be away after that."""
    job = home.start(f"python3 -u -c '{AFTER_SIGNAL}{code}; print(\"done\"); signal.pause()'")
    job.wait_for_line("waiting")
    job.migrate(host.number)
    job.signal("USR1")
    job.wait_for_line("done")
    assert (job.where() == host.number) == stays
    return job


def mounted(home: Machine, top: str) -> list[str]:
    return [path for path in home.root("findmnt -lnt noautofs -o TARGET").split() if path.startswith(top)]


@on("12+12")
def test_the_points_of_systemd_are_mounted_only_by_a_use(pair: Pair) -> None:
    home, host = pair
    names = "read", "entered", "placed", "unused"
    points = " ".join(f"/direct/{name}" for name in names)
    home.root(f"""
        for point in {points}; do
            install -d -o om /srv$point; echo $point >/srv$point/input
            systemd-mount --quiet --automount=yes -t none -o bind /srv$point $point
        done
    """)
    try:
        job = run_away(home, host, 'print(*sorted(os.listdir("/direct")))', stays=True)
        assert job.lines[1:-1] == [" ".join(sorted(names))]
        run_away(home, host, 'os.stat("/direct/unused")', stays=False)
        for stays in (False, True):
            job = run_away(home, host, 'print(open("/direct/read/input").read().strip())', stays=stays)
            assert job.lines[1:-1] == ["/direct/read"]
        job = run_away(
            home, host, 'os.chdir("/direct/entered"); os.mkdir("new"); print(*sorted(os.listdir()))', stays=False
        )
        assert job.lines[1:-1] == ["input new"]
        assert home.user(f"mosrun -{host.number} cat /direct/placed/input").strip() == "/direct/placed"
        assert mounted(home, "/direct") == ["/direct/read", "/direct/entered", "/direct/placed"]
    finally:
        home.end_jobs()
        home.root("umount --lazy $(findmnt -lnt noautofs -o TARGET | grep ^/direct/) || true")
        home.root("systemctl stop 'direct-*.automount'; rm -r /direct /srv/direct")


@on("12+12")
def test_so_are_those_of_a_browsable_map(pair: Pair) -> None:
    home, host = pair
    home.root("mkdir -p /indirect /srv/indirect/{used,unused}; touch /srv/indirect/used/input")
    automounter = home.start(f"python3 {PROGRAMS}/browsable_map.py /indirect /srv/indirect", user="root")
    try:
        automounter.wait_for_line("ready")
        for stays in (False, True):
            code = 'print(*sorted(os.listdir("/indirect")), *os.listdir("/indirect/used"))'
            assert run_away(home, host, code, stays=stays).lines[1:-1] == ["unused used input"]
        run_away(home, host, 'os.stat("/indirect/unused")', stays=False)
        assert mounted(home, "/indirect") == ["/indirect/used"]
    finally:
        automounter.signal("TERM")
        automounter.wait()
        home.root("rm -r /indirect /srv/indirect")
