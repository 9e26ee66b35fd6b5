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


def run_away(home: Machine, host: Machine, code: str) -> Job:
    """Move a Python program before it runs `code`, after which it must still be away."""
    job = home.start(f"python3 -u -c '{AFTER_SIGNAL}{code}; print(\"done\"); signal.pause()'")
    job.wait_for_line("waiting")
    job.migrate(host.number)
    job.signal("USR1")
    job.wait_for_line("done")
    assert job.where() == host.number
    return job


def mounted(home: Machine, top: str) -> list[str]:
    return [path for path in home.root("findmnt -lnt noautofs -o TARGET").split() if path.startswith(top)]


@on("12+12")
def test_the_points_of_systemd_are_mounted_by_a_use_and_not_by_a_listing(pair: Pair) -> None:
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
        code = 'print(*sorted(os.listdir("/direct"))); print(open("/direct/read/input").read().strip())'
        job = run_away(
            home, host, f'{code}; os.chdir("/direct/entered"); os.mkdir("new"); print(*sorted(os.listdir()))'
        )
        assert job.lines[1:-1] == [" ".join(sorted(names)), "/direct/read", "input new"]
        placed = home.user(f"mosrun -{host.number} grep -hE '^(/|Seccomp:)' /direct/placed/input /proc/self/status")
        assert placed.split() == ["/direct/placed", "Seccomp:", "2"]  # at home it has no filter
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
        job = run_away(home, host, 'print(*sorted(os.listdir("/indirect")), *os.listdir("/indirect/used"))')
        assert job.lines[1:-1] == ["unused used input"]
        assert mounted(home, "/indirect") == ["/indirect/used"]
        run_away(home, host, 'os.stat("/indirect/unused")')  # at home, this mounts nothing
        assert mounted(home, "/indirect") == ["/indirect/used", "/indirect/unused"]
    finally:
        automounter.signal("TERM")
        automounter.wait()
        home.root("rm -r /indirect /srv/indirect")
