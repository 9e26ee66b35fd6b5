"""While anybody may write to a file that is mapped shared, all that use it are on one node."""

import contextlib
import time
from collections.abc import Callable, Iterator

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, read_line, start, tmp_on_disk
from tests.support.fault_lab import held

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
disk = tmp_on_disk("btrfs")
Start = Callable[..., NodeProcess]


@pytest.fixture
def new(home: Node) -> Iterator[Start]:
    """Start a process that evaluates the expressions sent to it, at home or on the given node."""
    with contextlib.ExitStack() as stack:

        def started(node: int = 0) -> NodeProcess:
            process = stack.enter_context(start(home, PYTHON, "/tmp/mapper.py", user="om"))
            if node:
                migrate(home, process, node)
            return process

        yield started


def where(home: Node, process: NodeProcess) -> int:
    return int(home.run(["cat", f"/run/openmosix/hpc/pid/{process.pid}/where"]).stdout)


def tell(process: NodeProcess, line: str) -> None:
    assert process.stdin is not None
    process.stdin.write(line.encode() + b"\n")


def is_in_jail(process: NodeProcess) -> bool:
    return ask(process, "'Seccomp:\\t2' in open('/proc/self/status').read()") == "True"


def refusal(home: Node, process: NodeProcess) -> str:
    return home.run(["migrate", str(process.pid), "2"], check=False).stderr


def test_an_opener_waits_until_the_mapper_is_home(home: Node, new: Start) -> None:
    mapper, other, path = new(2), new(), "/tmp/mapped-away"
    assert ask(mapper, f"(memory := mapped('{path}')).write(b'a')") == "1"
    assert where(home, mapper) == 2
    assert ask(other, f"(memory := mapped('{path}')).read(1), memory.write(b'b')") == "(b'a', 1)"
    assert ask(mapper, "memory[:2]") == "b'ab'"
    assert "together" in refusal(home, mapper)
    assert not is_in_jail(mapper)


def test_a_reader_moves_only_while_nobody_may_write(home: Node, new: Start) -> None:
    reader, other, path = new(), new(), "/tmp/mapped-to-read"
    ask(other, f"(fd := opened('{path}'))")
    ask(reader, f"(memory := mapped('{path}', writable=False))")
    assert "together" in refusal(home, reader)
    ask(other, "os.close(fd)")
    migrate(home, reader, 2)
    assert ask(other, f"mapped('{path}', writable=False)[0]") == ask(reader, "memory[0]") == "0"
    assert where(home, reader) == 2
    ask(other, f"(memory := mapped('{path}')).write(b'w')")
    assert ask(reader, "memory[:1]") == "b'w'"


def test_one_that_only_reads_the_file_of_a_mapping_writer_does_so_at_home(home: Node, new: Start) -> None:
    reader, writer = new(2), new()
    ask(writer, "(memory := mapped('/tmp/mapped-counter')).write(b'1')")
    assert ask(reader, "os.pread(fd := opened('/tmp/mapped-counter', os.O_RDONLY), 1, 0)") == "b'1'"
    home.wait_for(lambda: where(home, reader) == 0, "the reader at home")
    assert "/tmp/mapped-counter, which a process that stays has mapped" in refusal(home, reader)


def test_a_file_below_mfs_is_mapped_at_home(home: Node, new: Start) -> None:
    mapper = new(2)
    ask(mapper, "(memory := mapped('/mfs/3/tmp/mapped-elsewhere'))")
    home.wait_for(lambda: where(home, mapper) == 0, "the mapper at home")
    assert "a file of another node" in refusal(home, mapper)


def test_a_file_that_it_has_finished_brings_nobody_home(home: Node, new: Start) -> None:
    linker = new(2)
    ask(linker, "(memory := mapped('/tmp/mapped-output')).write(b'linked'), memory.close()")
    assert home.run(["head", "-c6", "/tmp/mapped-output"]).stdout == "linked"
    assert where(home, linker) == 2


def test_guests_that_open_the_files_of_each_other_both_come_home(home: Node, new: Start) -> None:
    first, second = new(2), new(3)
    ask(first, "(memory := mapped('/tmp/mapped-first')).write(b'1')")
    ask(second, "(memory := mapped('/tmp/mapped-second')).write(b'2')")
    home.path_of(news := "/tmp/mapped-news").write_text("old")
    time.sleep(1.1)  # only what has not just changed gets a lease
    ask(first, f"(sizes := sizes_around_signal('{news}'))")
    with held(home, "home-returning") as reached:
        assert ask(second, "wait_for('/tmp/mapped-go') or os.read(opened('/tmp/mapped-first'), 1)") == "waiting"
        tell(first, "os.read(opened('/tmp/mapped-second'), 1)")
        reached()
        home.path_of("/tmp/mapped-go").touch()
        lists = [home.path_of(f"/run/openmosix/away/{one.pid}/waiting-openers") for one in (first, second)]
        home.wait_for(lambda: all(path.exists() for path in lists), "two waiting file servers")
        home.path_of(news).write_text("longer")  # so the signal and the recall's orders wait for the file server
        home.run(["kill", "-USR1", str(first.pid)])
        time.sleep(1)
    assert (read_line(first), read_line(second)) == ("b'2'", "b'1'")
    assert ask(first, "sizes.get(), sizes.get()") == "(3, 6)"


def test_an_opener_goes_on_when_the_shim_dies(home: Node, new: Start) -> None:
    mapper, other = new(2), new()
    ask(mapper, "(memory := mapped('/tmp/mapped-lost'))")
    with held(home, "home-returning") as reached:
        tell(other, "opened('/tmp/mapped-lost') > 0")
        home.run(["kill", "-KILL", str(reached())])
        assert read_line(other) == "True"


def test_a_lock_on_one_byte_is_never_free_in_a_recall(new: Start) -> None:
    job, other = new(2), new()
    ask(other, "(memory := mmap.mmap(fd := opened('/tmp/mapped-locked'), 0))")
    assert ask(job, "lock_byte(fd := opened('/tmp/mapped-locked'))") == "None"
    assert ask(other, "compete(fd)") == "competing"
    assert ask(job, "(memory := mmap.mmap(fd, 0)).write(b'hello')") == "5"
    assert ask(other, "") == "0"
    assert ask(other, "memory[:5]") == "b'hello'"
    assert ask(job, "fcntl.lockf(fd, fcntl.LOCK_UN)") == ask(other, "lock_byte(fd)") == "None"
    assert not is_in_jail(job)


def test_a_lock_taken_at_home_outlasts_a_mapping_made_away(home: Node, new: Start) -> None:
    job, other = new(), new()
    ask(job, "lock_byte(fd := opened('/tmp/mapped-locked-before'))")
    migrate(home, job, 2)
    ask(job, "(memory := mmap.mmap(fd, 0)).write(b'a')")
    assert ask(other, "os.read(fd := opened('/tmp/mapped-locked-before'), 1)") == "b'a'"
    assert ask(other, "lock_byte(fd)") == "EAGAIN"


def test_the_first_post_reaches_a_semaphore_that_has_moved(home: Node, new: Start) -> None:
    waiter, poster = new(), new()
    ask(waiter, "(unit := semaphore('/mapped'))")
    migrate(home, waiter, 2)
    assert ask(waiter, "take(unit)") == "waiting"
    assert ask(poster, "libc.sem_post(semaphore('/mapped')), libc.sem_unlink(b'/mapped')") == "(0, 0)"
    assert read_line(waiter) == "0"


def test_a_semaphore_of_home_is_cancelled_and_opened_again_as_at_home(home: Node, new: Start) -> None:
    ask(owner := new(), "(unit := semaphore('/cancelled'))")
    home.run(["gcc", "-O2", "-fexceptions", "-pthread", "-o", "/tmp/cancelled", "/tmp/cancelled.c"])
    with start(home, "/tmp/cancelled", "/cancelled", user="om") as waiter:
        migrate(home, waiter, 2)
        assert ask(waiter, "") == "2 destructors, same address"
    assert ask(owner, "libc.sem_unlink(b'/cancelled')") == "0"


def test_workers_on_three_nodes_lose_no_row_of_a_write_ahead_log(new: Start) -> None:
    workers, path = [new(), new(2), new(3)], "/tmp/mapped.db"
    ask(workers[0], f"execute('{path}', 'PRAGMA journal_mode=WAL'), execute('{path}', 'CREATE TABLE log (value)')")
    for worker in workers:
        tell(worker, f"execute('{path}', 'INSERT INTO log VALUES (1)', 30)")
    assert [read_line(worker) for worker in workers] == ["None"] * 3
    assert ask(workers[0], f"execute('{path}', 'SELECT count(*) FROM log')") == "(90,)"
