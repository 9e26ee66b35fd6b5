"""A process that learns of another's action, through any channel, also sees all that the other did before."""

import os
import shutil
import sys
import time

import pytest

from omlab.node import DAEMON_LOG
from tests.e2e.conftest import FIRST_POINTS_ONLY, IS_AWAY, PYTHON, ask, migrate, read_line, start
from tests.e2e.files.test_changes_at_home import LAUNCHERS
from tests.e2e.moves.test_c_libraries import built
from tests.e2e.order import crossing_daemon
from tests.e2e.order.delays import DELAYS, stalled
from tests.e2e.order.table import PAIRS, PROGRAM, Game, all_games, drawn_games, play, play_on_tour
from tests.support.clusters import configure, own_cluster, start_daemons, wait_for_map
from tests.support.disks import cover_tmp
from tests.support.placed_lab import PATIENT, wait_until_placing
from tests.support.tiers import slow

SEED = int(os.environ.get("OPENMOSIX_ORDER_SEED", "1"))
FIXED_GAMES = [
    Game("semaphore", "home and moved", "ext4", ("guest shim's threads",)),
    Game("semaphore", "home and placed", "ext4", ("file server",)),  # the player opens it on its host
    Game("mkdir", "home and placed", "ext4", ("invalidations",) * 2),  # a reply overtakes the expiry of a name
    Game("pipe", "home and placed", "ext4", ("crossing checks",) * 2),  # the kernel ignores a new size
    Game("pipe", "moved to two hosts", "tmpfs", ("file server",)),  # a job renames what the other has just renamed
    Game("flag file", "home and placed", "tmpfs", ("file server",)),  # a name tells of a store to a mapping
    Game("flag file", "home and moved", "ext4", ("crossing checks + invalidations",) * 24),  # a read overtakes a drop
]


@pytest.fixture(scope="module")
def lab(run_label):
    with own_cluster(3, f"{run_label}-order", start_daemon=False, real_time=True) as cluster:
        home = cluster.nodes[1]
        for node in cluster.nodes.values():
            configure(node, f'{PATIENT}[balancing]\npolicy = "none"\n{FIRST_POINTS_ONLY}')
        cover_tmp(home, "ext4")
        shutil.copytree(PROGRAM, home.path_of("/tmp/order"))
        daemon = [sys.executable, crossing_daemon.__file__, "-n", "-i", "eth1"]
        with home.popen(daemon, stdout=DAEMON_LOG, stderr=DAEMON_LOG):
            start_daemons(cluster.nodes[2], cluster.nodes[3])
            wait_for_map(cluster)
            wait_until_placing(home)
            yield cluster


@pytest.mark.parametrize("game", [*FIXED_GAMES, *drawn_games(SEED, delays=1), *map(slow, all_games())], ids=str)
def test_the_next_player_sees_the_last_change(lab, game):
    outcome = play(lab, game)
    assert outcome.wrong == []
    away = sum(bool(place.node) for place in PAIRS[game.pair])
    assert len(outcome.recalls) == (away if game.channel == "Value" else 0), outcome.recalls


@pytest.mark.parametrize("helper", ["file server", slow("FUSE proxy")])
@pytest.mark.parametrize("how", ["moved", slow("placed")])
def test_a_message_waits_however_long_the_invalidations_take(lab, how, helper):
    home = lab.nodes[1]
    (directory := home.path_of(f"/tmp/stalled {how} {helper}")).mkdir()
    (directory / "file").write_text("old")
    time.sleep(1.1)  # only what has not just changed gets a lease
    code = f"""import os; os.chdir({directory.name!r}); print("ready", flush=True)
while True: input(); print(os.stat("file").st_size, {IS_AWAY}, flush=True)"""
    with start(home, *LAUNCHERS[how], PYTHON, "-c", code, user="om") as job:
        assert ask(job, "") == "3 True"
        with stalled(helper, home, [lab.nodes[2]]):
            (directory / "file").write_text("longer")
            job.stdin.write(b"\n")
            time.sleep(2)
        assert read_line(job) == "6 True"


HELD_CALLS = {
    "epoll": ("watches = select.epoll()", "watches.register(0)"),
    "threads": ("for _ in range(127): (one := Thread()).start(); one.join()", "Thread().start()"),
}


@pytest.mark.parametrize(("how", "case"), [("placed", "epoll"), slow("moved", "epoll"), slow("placed", "threads")])
def test_a_held_call_waits_however_long_home_takes(lab, how, case):
    home, (prepare, call) = lab.nodes[1], HELD_CALLS[case]
    code = f"""import select, time; from threading import Thread
{prepare}
print("ready", flush=True); input(); print({IS_AWAY}, flush=True); time.sleep(0.5)
{call}
print(time.time(), flush=True)"""
    with start(home, "sh", "-c", '"$@"; exit', "sh", *LAUNCHERS[how], PYTHON, "-c", code, user="om") as job:
        assert ask(job, "") == "True"
        with stalled("home shim", home, []):
            time.sleep(3)
            resumed_s = time.time()
        assert float(read_line(job)) > resumed_s


@pytest.mark.parametrize("channel", ["flock", slow("pipe"), slow("semaphore"), slow("mkdir")])
def test_the_rule_holds_while_the_players_move(lab, channel):
    assert play_on_tour(lab, channel, laps=3) == []


@pytest.mark.parametrize(
    ("output", "turn", "block_bytes"),
    [
        ("pipe", "name", 100),
        ("pipe", "contents", 100),
        slow("pipe", "time", 100),
        ("pipe", "pipe", 200_000),  # more than the pipe at home holds
        slow("pipe", "name", 200_000),
        ("TCP", "pipe", 200_000),
        ("TCP", "name", 100),
        slow("UDP", "pipe", 100),
    ],
)
def test_output_is_there_when_the_turn_is(lab, output, turn, block_bytes):
    said = lab.nodes[1].run([PYTHON, "-S", "/tmp/order/outputs.py", output, turn, str(block_bytes)], user="om").stdout
    assert said == "0 incomplete, on node 2\n"


@pytest.fixture(scope="module")
def alternating(lab):
    home = lab.nodes[1]
    home.path_of(built(home, "alternating")).rename(home.path_of(program := "/tmp/alternating"))
    return program


@pytest.mark.parametrize(
    "case",
    [
        "pipe stdout moved",
        slow("TCP stdout moved"),
        "unix TCP forked",
        "stdout pipe placed",
        "syscall syscall moved",
        slow("terminal pipe moved"),
        slow("pipe pipe forked"),
        slow("stdout TCP moved"),
        slow("unix unix moved"),
    ],
)
def test_two_outputs_in_quick_turns_keep_their_order(lab, alternating, case):
    assert lab.nodes[1].run([alternating, *case.split()], user="om").stdout == "0 wrong, away\n"


@pytest.mark.needs("libc.a")
@pytest.mark.parametrize(
    ("linking", "case"),
    [
        ("-static", "pipe stdout moved"),
        slow("-static-pie", "stdout TCP moved"),
        slow("-static", "unix TCP forked"),
        slow("-static", "stdout pipe placed"),  # it is recalled at its start, and then moved
        slow("-static", "terminal pipe moved"),
    ],
)
def test_the_outputs_of_a_program_without_hooks_keep_their_order(lab, linking, case):
    program = built(lab.nodes[1], "alternating", linking)
    assert lab.nodes[1].run([program, *case.split()], user="om").stdout == "0 wrong, away\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "where"),
    [
        ("os.write(1, b'x'); udp.sendto(b'y', ('127.0.0.1', 9))", 0),
        ("os.write((ends := os.pipe())[1], b'x'); [*map(os.close, ends)]", 2),
    ],
    ids=["two outputs", "pipes of its own"],
)
def test_only_a_job_that_changes_its_output_without_pause_comes_home(lab, step, where):
    before = "import os, socket; print('ready', flush=True); input(); udp = socket.socket(type=socket.SOCK_DGRAM)"
    code = f"{before}\nfor _ in range(20000): {step}\nprint('done', flush=True); input()"
    home = lab.nodes[1]
    with start(home, PYTHON, "-c", code, user="om") as job:
        migrate(home, job, 2)
        assert ask(job, "").endswith("done")
        assert int(home.path_of(f"/run/openmosix/hpc/pid/{job.pid}/where").read_text()) == where


@pytest.mark.parametrize(
    ("case", "expected"),
    [
        ("announced signal", "0 incomplete, away"),
        ("announced semaphore", "0 incomplete, away"),
        ("shared select", "0 then 4, at home"),
        slow("shared FIONREAD", "0 then 4, at home"),
        ("shared read", "0 then 4, at home"),
        ("looped", "0 then 1, at home"),
        ("polled poll", "1 ready, one two away"),
        slow("polled select", "1 ready, one two away"),
        slow("polled wait", "1 ready, one two away"),
        ("polled locked", "1 ready, one two away"),
        ("abandoned", "one two at home"),
    ],
)
def test_input_is_there_when_the_turn_is_and_has_one_reader(lab, case, expected):
    assert lab.nodes[1].run([PYTHON, "-S", "/tmp/order/inputs.py", *case.split()], user="om").stdout == f"{expected}\n"


@pytest.mark.parametrize("how", ["interrupt", "worker"])
@pytest.mark.parametrize(("program", "place"), [("python3", "away"), ("unknown", "at home")])
def test_only_a_program_that_repeats_its_reads_takes_shared_input_with_a_handler(lab, how, program, place):
    home = lab.nodes[1]
    home.run(["cp", "--no-clobber", PYTHON, f"/tmp/{program}"])
    command = [f"/tmp/{program}", "-S", "/tmp/order/inputs.py", "abandoned", how]
    assert home.run(command, user="om").stdout == f"one two {place}\n"


@pytest.mark.parametrize(
    ("case", "delay"),
    [
        ("file read 100", "home shim"),
        slow("file once 100", "home shim"),  # a blocking read
        ("file epoll 100", "guest shim"),
        ("file syscall 100", "home shim"),
        ("pipe poll 262144", "home shim"),  # more than the host's pipe holds
        slow("file select 262144", "guest shim"),
        slow("pipe FIONREAD 262144", "guest shim"),
        slow("file read 262144", "FUSE proxy"),
    ],
)
def test_a_look_finds_announced_input(lab, case, delay):
    home = lab.nodes[1]
    command = PYTHON, "-S", "/tmp/order/inputs.py", "overtaken", *case.split()
    with start(home, *command, user="om") as job, DELAYS[delay](home, [lab.nodes[2]]):
        assert ask(job, "") == "0 incomplete, away"


@pytest.mark.slow
def test_a_job_whose_output_is_not_read_changes_its_file_at_home(lab):
    """At home the second thread is not held up by the first."""
    flood = "threading.Thread(target=os.write, args=(1, bytes(1 << 23))).start(); time.sleep(0.2)"
    changes = "[(os.mkdir(f'/tmp/stalled{n}'), time.sleep(0.1)) for n in range(2)]"
    code = f"import os, threading, time; print('ready', flush=True); input(); {flood}; {changes}"
    home = lab.nodes[1]
    with start(home, PYTHON, "-c", code, user="om") as job:
        migrate(home, job, 2)
        job.stdin.write(b"\n")
        home.wait_for(home.path_of("/tmp/stalled1").exists, "the directory")
        assert home.path_of(f"/run/openmosix/hpc/pid/{job.pid}/where").read_text() == "0\n"
        assert job.stdout.read() == bytes(1 << 23)
