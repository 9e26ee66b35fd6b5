"""How the daemon notices exits, tells programs apart, counts calls on sockets and limits its own CPU time."""

import asyncio
import os
import signal
import subprocess
import sys

from omdiscd.balancing.budget import SAVED_S, SHARE, Budget
from omdiscd.balancing.sampling.exits import Exits
from omdiscd.balancing.sampling.traffic import Traffic, traffic_of, uncounted_s
from omdiscd.io.program_keys import arguments_key, arguments_of, is_worker_without_semaphores, program_key
from omdiscd.migration.recalls import REST_S, RecallOrder, Recalls

DEADLINE_S = 60.0


def test_the_exits_of_watched_processes_are_reported_once() -> None:
    async def watch() -> None:
        ended: asyncio.Queue[int] = asyncio.Queue()
        exits = Exits(ended.put_nowait)
        with subprocess.Popen(["true"]) as gone:
            pass
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as dropped:
            with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as kept:
                exits.watch([gone.pid, dropped.pid, kept.pid])
                assert await ended.get() == gone.pid
                exits.watch([kept.pid])
                dropped.communicate()
            assert await ended.get() == kept.pid
        await asyncio.sleep(0)
        assert ended.empty()

    asyncio.run(asyncio.wait_for(watch(), DEADLINE_S))


def test_programs_differ_by_user_and_script_but_not_by_their_arguments() -> None:
    def key(uid: int, command: str, line: bytes) -> str:
        return program_key(uid, command, {command}, line.split())

    usual = key(1000, "python3.11", b"-u a.py one")
    assert usual == key(1000, "python3.11", b"a.py two")
    assert usual not in (key(1001, "python3.11", b"a.py one"), key(1000, "python3.11", b"b.py one"))
    assert key(1000, "gzip", b"one") == key(1000, "gzip", b"two")


def test_a_compiler_has_the_same_arguments_whatever_its_temporary_file() -> None:
    lines = (b"a.c -o /tmp/ccAb.s", b"a.c -o /tmp/ccXy.s", b"b.c -o /tmp/ccAb.s", b"/tmp/src/a.c", b"/tmp/src/b.c")
    first, again, *others = (arguments_key(line.split()) for line in lines)
    assert first == again
    assert len({first, *others}) == 4


def test_a_spawned_worker_is_starting_until_it_has_a_semaphore() -> None:
    code = "from multiprocessing.spawn import spawn_main; import multiprocessing as m"
    code += "; print(); input(); lock = m.Lock(); print(); input()"
    found = []
    with subprocess.Popen([sys.executable, "-uc", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
        assert worker.stdin is not None
        assert worker.stdout is not None
        for _ in range(2):
            worker.stdout.readline()
            found.append(is_worker_without_semaphores(worker.pid, arguments_of(worker.pid)))
            os.write(worker.stdin.fileno(), b"\n")
    assert found == [True, False]
    assert not is_worker_without_semaphores(os.getpid(), [b"job.py"])


def test_a_recall_to_open_a_semaphore_keeps_the_process_home_only_briefly() -> None:
    recalls = Recalls()
    recalls.note(7, 1, RecallOrder("it was about to map it", 7, "mapping", "/dev/shm/sem.mp-x"), 0.0)
    assert (bool(recalls.rest(7, 1, 0.5)), bool(recalls.rest(7, 1, 1.5))) == (True, False)
    recalls.note(7, 1, "it was about to open /dev/kvm", 2.0)
    assert recalls.rest(7, 1, REST_S)


def test_waits_on_a_socket_count_as_calls() -> None:
    code = """if True:
        import os, select, socket
        pair = socket.socketpair()
        os.kill(os.getpid(), 19); os.kill(os.getpid(), 19)
        for _ in range(20): select.select([pair[0]], [], [], 0.005)
        os.kill(os.getpid(), 19)
    """
    with subprocess.Popen([sys.executable, "-S", "-c", code]) as job:
        traffic = Traffic()
        for _ in range(3):
            os.waitpid(job.pid, os.WUNTRACED)
            traffic = traffic_of(job.pid, traffic)
            job.send_signal(signal.SIGCONT)
    assert traffic.calls >= 10  # a wait whose timer expires before the process sleeps is not counted


def test_system_time_is_uncounted_unless_io_or_paging_explains_it() -> None:
    assert uncounted_s(1.0, Traffic(), 0, 0) == 1.0
    assert uncounted_s(1.0, Traffic(counters=(0, 5 * 10**9, 0, 5000)), 0, 0) == 0.0
    assert uncounted_s(1.0, Traffic(), 500_000, 0) == 0.0


def test_extra_ticks_take_no_more_than_their_share_of_the_cpu() -> None:
    budget, spent_s = Budget(), 0.0
    for step in range(10_000):
        if budget.allows(0.5, 100 + step / 100):
            budget.spend(0.004)
            spent_s += 0.004
    assert abs(spent_s - (SAVED_S + SHARE * 0.5 * 100)) < 0.01
