"""A guest has a private uid on its host, where om is another person.  Only alice is declared to be the same on both."""

import json
import shutil
from collections.abc import Iterator

import pytest

from migrated.daemon.guest_uids import PRIVATE_UIDS
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import FIRST_POINTS_ONLY, PROGRAMS, PYTHON, ask, migrate, start
from tests.support.clusters import ask as request
from tests.support.clusters import configure, own_cluster, start_daemons, stay
from tests.support.placed_lab import PLACING, PlacedLab

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
PLACED = ("mosrun", "-2")
ECHO = (*PLACED, "sh", "-c", "echo ready; while read line; do echo $line; done")
EVALUATES = "import ctypes, os, sys\nprint('ready', flush=True)\nfor line in sys.stdin: print(eval(line), flush=True)"
LISTENS = """
import socket, struct, sys
listener = socket.create_server(sys.argv[1], family=socket.AF_UNIX)
print("ready", flush=True)
while True:
    with listener.accept()[0] as sock:
        sock.send(b".%d" % struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1])
"""
ATTEMPTS = """
import ctypes, os, resource, sys
pid, libc = int(sys.argv[1]), ctypes.CDLL(None, use_errno=True)
def trace():
    if libc.ptrace(0x4206, pid, None, None):
        raise OSError(ctypes.get_errno(), "PTRACE_SEIZE")
for name, attempt in {
    "environment": lambda: open(f"/proc/{pid}/environ").read(),
    "memory": lambda: open(f"/proc/{pid}/mem"),
    "files": lambda: os.listdir(f"/proc/{pid}/cwd"),
    "signal": lambda: os.kill(pid, 0),
    "renice": lambda: os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, pid)),
    "limit": lambda: resource.prlimit(pid, resource.RLIMIT_CORE),
    "trace": trace,
}.items():
    try:
        attempt()
        print(name)
    except PermissionError:
        pass
"""
MAX_NAMESPACES = "/proc/sys/user/max_user_namespaces"


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[PlacedLab]:
    with own_cluster(2, f"{run_label}-uids", start_daemon=False, real_time=True) as cluster:
        made = PlacedLab(cluster)
        for node in (made.home, made.host):
            configure(node, f'{PLACING}{FIRST_POINTS_ONLY}[accounts]\nsame_people = ["alice"]\n')
        start_daemons(made.home, made.host)
        stay(made.home, made.host)
        made.wait_until_placing()
        shutil.copy(PROGRAMS / "identity_facts.py", made.home.path_of("/tmp"))
        yield made


def body_on(host: Node, job: NodeProcess) -> int:
    (pid,) = (row["pid"] for row in request(host, "process.table")["rows"] if row["home_pid"] == job.pid)
    return int(pid)


def uid_on(host: Node, job: NodeProcess) -> int:
    return host.path_of(f"/proc/{body_on(host, job)}").stat().st_uid


def facts_of(home: Node, job: NodeProcess) -> dict[str, object]:
    home.run(["chown", "om:om", f"/proc/{job.pid}/fd/0"])  # as if its shell had made the pipe
    home.run(["sh", "-c", f"kill -USR1 {job.pid}; /bin/kill -q 1 -s RTMIN {job.pid}"], user="om")
    line = ask(job, "")
    assert line, home.path_of("/tmp/stderr-om").read_text()
    return dict(json.loads(line))


@pytest.mark.parametrize("way", ["moved", "placed"])
def test_every_fact_of_identity_is_as_at_home(lab: PlacedLab, way: str) -> None:
    home, place = lab.home, f"/tmp/facts-{way}"
    home.run(["mkdir", "-m", "700", place], user="om")
    program = (PYTHON, "/tmp/identity_facts.py", place, f"{place}.socket", *["lean"] * (way == "placed"))
    with start(home, PYTHON, "-c", LISTENS, f"{place}.socket", user="om"), start(home, *program, user="om") as at_home:
        expected = facts_of(home, at_home)
        with start(home, *PLACED * (way == "placed"), *program, user="om") as job:
            if way == "moved":
                migrate(home, job, 2)
            assert facts_of(home, job) == expected
            assert (uid_on(lab.host, job) in PRIVATE_UIDS, lab.is_placed(job.pid)) == (True, way == "placed")
            migrate(home, job, "home")
            assert facts_of(home, job) == expected


@pytest.mark.parametrize("prefix", [(), PLACED], ids=["moved", "placed"])
def test_the_host_s_account_of_the_same_uid_cannot_touch_it(lab: PlacedLab, prefix: tuple[str, ...]) -> None:
    def allowed(pid: int) -> set[str]:
        return set(lab.host.run([PYTHON, "-c", ATTEMPTS, str(pid)], user="om").stdout.split())

    with start(lab.host, PYTHON, "-c", EVALUATES, user="om") as own:
        assert allowed(own.pid) >= {"environment", "files", "signal", "renice", "limit"}
    with start(lab.home, *prefix, PYTHON, "-c", EVALUATES, user="om") as job:
        if not prefix:
            migrate(lab.home, job, 2)
        body = body_on(lab.host, job)
        assert allowed(body) == set()
        sent = lab.host.run(["sh", "-c", f"echo 0 >/run/openmosix/hpc/remote/{body}/goto"], user="om", check=False)
        assert sent.returncode != 0


@pytest.mark.parametrize("prefix", [(), PLACED], ids=["moved", "placed"])
def test_it_and_its_child_read_home_s_uid_map_and_stay(lab: PlacedLab, prefix: tuple[str, ...]) -> None:
    """Workers below `mosrun --wide` read it."""
    reads = "[file.read().split() for file in (open('/proc/self/uid_map'), os.popen('cat /proc/self/uid_map'))]"
    expected = str([lab.home.run(["cat", "/proc/self/uid_map"], user="om").stdout.split()] * 2)
    with start(lab.home, *prefix, PYTHON, "-c", EVALUATES, user="om") as job:
        if not prefix:
            migrate(lab.home, job, 2)
        assert ask(job, reads) == expected
        assert uid_on(lab.host, job) in PRIVATE_UIDS
        migrate(lab.home, job, "home")
        assert ask(job, "os.getresuid()") == "(1000, 1000, 1000)"


def test_a_dump_translates_owners_by_the_real_uid_map(home: Node) -> None:
    with start(home, PYTHON, "-c", EVALUATES, user="om") as job:
        migrate(home, job, 2)
        ask(job, "open('/proc/self/uid_map').read()[:0], (fd := os.memfd_create('made away'))")
        migrate(home, job, 3)
        assert ask(job, "os.fstat(fd).st_uid, os.getuid()") == "(1000, 1000)"


@pytest.mark.parametrize(
    ("user", "call", "action"),
    [
        ("root", "os.setuid(1000), os.getuid()", "become another user"),
        ("om", "ctypes.CDLL(None).timerfd_create(9, 0), 1000", "use a clock that wakes its machine"),
    ],
    ids=["root", "alarm"],
)
@pytest.mark.parametrize("prefix", [(), PLACED], ids=["moved", "placed"])
def test_it_comes_home_for_what_a_jail_cannot_give(
    lab: PlacedLab, prefix: tuple[str, ...], user: str, call: str, action: str
) -> None:
    with start(lab.home, *prefix, PYTHON, "-c", EVALUATES, user=user) as job:
        if not prefix:
            migrate(lab.home, job, 2)
        assert (uid_on(lab.host, job) == 0) == (user == "root")
        assert ask(job, call).endswith(", 1000)")
        assert f"it was about to {action}" in lab.home.run(["mosctl", "explain", str(job.pid)]).stdout


@pytest.mark.parametrize(
    ("ids", "why"),
    [
        (["--ruid=om"], "it has several user ids"),
        (["--reuid=om", "--inh-caps=+net_raw", "--ambient-caps=+net_raw"], "it has capabilities"),
    ],
    ids=["uids", "capabilities"],
)
def test_a_job_that_cannot_have_one_stays(lab: PlacedLab, ids: list[str], why: str) -> None:
    with start(lab.home, "setpriv", *ids, PYTHON, "-c", EVALUATES) as job:
        assert why in lab.home.run(["migrate", str(job.pid), "2"], check=False).stderr


def name_uid(node: Node, uid: int, name: str) -> None:
    passwd = node.path_of("/etc/passwd")
    others = [line for line in passwd.read_text().splitlines() if f":{uid}:" not in line]
    passwd.write_text("\n".join([*others, f"{name}:x:{uid}:{uid}::/tmp:/bin/sh\n"]))


def is_taken(lab: PlacedLab, user: str) -> bool:
    with start(lab.home, *ECHO, user=user) as job:
        return lab.is_placed(job.pid)


def test_a_new_owner_of_the_uid_at_home_does_not_get_the_old_jail(lab: PlacedLab) -> None:
    name_uid(lab.home, 4244, "carol")
    name_uid(lab.host, 4244, "bob")
    lab.home.wait_for(lambda: is_taken(lab, "carol"), "a placed job")
    with start(lab.home, *ECHO, user="carol") as carols:
        name_uid(lab.home, 4244, "dave")
        lab.home.wait_for(lambda: "placer.new_account" in lab.home.log(), "the placer's notice")
        lab.home.wait_for(lambda: is_taken(lab, "dave"), "a job in a new jail")
        with start(lab.home, *ECHO, user="dave") as daves:
            assert uid_on(lab.host, daves) != uid_on(lab.host, carols)


@pytest.fixture
def no_user_namespaces(lab: PlacedLab) -> Iterator[None]:
    """The setting belongs to the whole machine, so the host only sees another value."""
    lab.host.run(["sh", "-c", f"echo 0 >/tmp/zero; mount --bind /tmp/zero {MAX_NAMESPACES}"])
    yield
    lab.host.run(["umount", MAX_NAMESPACES])


@pytest.mark.usefixtures("no_user_namespaces")
def test_a_host_without_user_namespaces_takes_only_declared_accounts(lab: PlacedLab) -> None:
    with start(lab.home, PYTHON, "-c", EVALUATES, user="om") as job:
        said = lab.home.run(["migrate", str(job.pid), "2"], check=False).stderr
        assert "node 2 has user.max_user_namespaces = 0" in said
        assert "declare om in its [accounts] same_people" in said
    for node in (lab.home, lab.host):
        name_uid(node, 4243, "alice")
    lab.home.wait_for(lambda: is_taken(lab, "alice"), "a placed job")
    with start(lab.home, *ECHO, user="alice") as earlier:
        assert uid_on(lab.host, earlier) == 4243
        name_uid(lab.host, 4243, "eve")
        assert not is_taken(lab, "alice")
        assert ask(earlier, "on") == "on"
    assert "uid 4243 now belongs to eve there" in lab.home.run(["mosctl", "decisions"]).stdout
