"""State that a move must keep, or for which it must be refused before the process is frozen."""

import signal
import subprocess
from pathlib import Path

import pytest

from migrated.linux import kernel_features
from migrated.linux.kernel_features import Feature
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, read_line, start
from tests.support.fault_lab import Mover, held

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def holder(home: Node, *arguments: str) -> NodeProcess:
    return start(home, PYTHON, "/tmp/holder.py", *arguments, user="om")


def refusal(home: Node, process: NodeProcess, to: int | str) -> str:
    done = home.run(["migrate", str(process.pid), str(to)], check=False)
    assert done.returncode != 0
    return done.stderr


def refusal_before_the_offer(home: Node, process: NodeProcess) -> str:
    with held(home, "home-offered"):
        said = refusal(home, process, 2)
        assert not home.path_of("/run/openmosix/fault-points/home-offered.reached").exists()
    return said


def test_a_memfd_keeps_mode_and_owner_and_can_be_executed(home: Node) -> None:
    with holder(home, "memfd") as process:
        before = ask(process, "report")
        migrate(home, process, 2)
        migrate(home, process, "home")
        assert ask(process, "report") == before


def test_a_restartable_sequence_is_aborted_by_every_move(home: Node, tmp_path: Path) -> None:
    source, library = Path(__file__).parents[2] / "support/critical_section.c", tmp_path / "section.so"
    subprocess.run(["gcc", "-O1", "-shared", "-fPIC", "-o", library, source], check=True)
    home.path_of("/tmp/section.so").write_bytes(library.read_bytes())
    with holder(home, "sequence", "/tmp/section.so") as process:
        migrate(home, process, 2)
        migrate(home, process, "home")
        process.send_signal(signal.SIGUSR1)
        assert read_line(process) == "0"


def test_a_unix_datagram_socket_is_refused(home: Node) -> None:
    with holder(home, "datagrams") as process:
        assert "is a unix datagram socket" in refusal_before_the_offer(home, process)
        assert ask(process, "report") == "x"


def test_a_socket_in_flight_is_refused_until_it_is_received(home: Node) -> None:
    with holder(home, "socket_in_flight") as process:
        ask(process, "begin")
        assert "is not received yet" in refusal_before_the_offer(home, process)
        assert ask(process, "report") == "through"
        migrate(home, process, 2)


def test_a_pipe_in_flight_allows_only_a_move_home(home: Node) -> None:
    with holder(home, "pipe_in_flight") as process:
        migrate(home, process, 2)
        ask(process, "begin")
        assert "is not received yet" in refusal(home, process, 3)
        migrate(home, process, "home")
        assert ask(process, "report") == "through"


def test_terabytes_of_address_space_are_never_dumped(home: Node) -> None:
    with holder(home, "reserving") as process:
        migrate(home, process, 2)
        ask(process, "begin")
        assert "it has 2048 GiB of memory mapped" in refusal(home, process, 3)
        if kernel_features.has(Feature.PAGEMAP_SCAN):
            migrate(home, process, "home")
            assert "it has 2048 GiB of memory mapped" in refusal_before_the_offer(home, process)
        else:
            assert "it has 2048 GiB of memory mapped" in refusal(home, process, "home")
        assert ask(process, "report") == "1 2"


def test_ports_and_locks_are_free_when_wait_returns(home: Node) -> None:
    assert home.run([PYTHON, "/tmp/restarter.py", "/tmp/restarted-"], user="om").stdout == "2 free\n"


@pytest.mark.slow
def test_a_page_at_the_deputys_address_outlasts_a_return_that_is_called_off(home: Node) -> None:
    at_deputy = "(page := libc.mmap(ctypes.c_long(0x7FFB_FF78_0000), 4096, 3, 0x32, -1, 0))"
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        migrate(home, process, 2)
        ask(process, f"ctypes.memmove({at_deputy}, b'page', 4)")
        argv = ["env", "--default-signal", "migrate", str(process.pid), "home"]
        with held(home, "home-refilled") as reached, home.popen(argv, user="om") as command:
            reached()
            command.send_signal(signal.SIGINT)
            assert command.wait() == 130
        assert ask(process, "'Seccomp:\\t2' in open('/proc/self/status').read()") == "True"
        migrate(home, process, "home")
        assert ask(process, "ctypes.string_at(page)") == "b'page'"


def test_a_real_time_signal_that_arrives_during_a_return_keeps_its_turn(home: Node) -> None:
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        ask(process, "signal.pthread_sigmask(signal.SIG_BLOCK, [40])")
        migrate(home, process, 2)
        home.run(["/bin/kill", "-s", "40", "-q", "1", str(process.pid)])
        with held(home, "home-refilled") as reached:
            mover = Mover(home, process, "home")
            reached()
            home.run(["/bin/kill", "-s", "40", "-q", "2", str(process.pid)])
        assert mover.result().returncode == 0
        assert ask(process, "[signal.sigwaitinfo([40]).si_status for _ in range(2)]") == "[1, 2]"


@pytest.mark.parametrize("call", ["pause()", "read(os.pipe()[0], ctypes.create_string_buffer(1), 1)"])
def test_a_signal_that_comes_between_the_dump_and_the_start_interrupts_a_wait(cluster, home, call) -> None:
    host = cluster.nodes[2]
    with start(home, PYTHON, "/tmp/recalled.py", "waits-for-a-signal", user="om") as process:
        ask(process, "signal.signal(signal.SIGUSR1, lambda *_: None)")
        assert ask(process, f"print('waiting', flush=True) or checked(libc.{call})") == "waiting"
        home.wait_for(lambda: ") S " in home.path_of(f"/proc/{process.pid}/stat").read_text(), "the wait")
        with held(host, "guest-ran") as reached:
            mover = Mover(home, process, 2)
            reached()
            host.run(["pkill", "-USR1", "-f", "waits-for-a-signal$"])
        assert mover.result().returncode == 0
        assert read_line(process) == "EINTR"
