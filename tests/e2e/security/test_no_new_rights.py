"""A move grants no rights: the guards against a changed path, an O_PATH descriptor and a set-user-ID process."""

import os

import pytest

from omlab.node import Node
from omprotocol.errors import MosixError
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def test_an_o_path_descriptor_is_not_served_for_reading(home: Node) -> None:
    secret = "/tmp/only-named"
    home.run(["sh", "-ec", f"umask 077; echo secret >{secret}"])
    with start(home, PYTHON, "/tmp/holder.py", "named_only", secret, user="om") as process:
        migrate(home, process, 2, user="om")
        server = home.run(["pgrep", "-xf", f"om-files for PID {process.pid}"]).stdout.strip()
        assert os.O_RDONLY in _modes_of(home, server, f"{secret}.own")
        assert _modes_of(home, server, secret) <= {os.O_PATH}
        assert ask(process, "report") == "here"


def test_the_caller_of_a_set_user_id_program_may_not_move_it(home: Node) -> None:
    uid = home.run(["id", "-u", "om"]).stdout.strip()
    with start(home, PYTHON, "/tmp/holder.py", "set_user_id", uid) as process:
        refused = home.run(["migrate", str(process.pid), "2"], user="om", check=False)
        assert refused.returncode != 0
        assert "Permission denied" in refused.stderr
        assert ask(process, "report") == "here"


def _modes_of(home: Node, pid: str, path: str) -> set[int]:
    """How that process has the file open."""
    look = ["find", "-L", f"/proc/{pid}/fd", "-maxdepth", "1", "-samefile", path, "-printf", "%f "]
    infos = [home.path_of(f"/proc/{pid}/fdinfo/{fd}").read_text() for fd in home.run(look, check=False).stdout.split()]
    return {int(info.split("flags:")[1].split()[0], 8) & (os.O_PATH | os.O_ACCMODE) for info in infos}


def test_a_sandbox_that_root_has_set_up_without_no_new_privs_keeps_a_process_at_home(home: Node) -> None:
    program = """
import ctypes, os
libc = ctypes.CDLL(None)
assert libc.syscall(446, rules := libc.syscall(444, (1 << 11).to_bytes(8, "little"), 8, 0), 0) == 0
os.close(rules)
os.execlp("setpriv", "setpriv", "--reuid=om", "--regid=om", "--init-groups", "sh", "-c", "echo ready; exec cat")
"""
    with start(home, PYTHON, "-c", program) as process:
        assert ask(process, "before") == "before"
        with pytest.raises(MosixError, match="confined by Landlock"):
            migrate(home, process, 2)
        assert ask(process, "after") == "after"


IS_IN_JAIL = "'Seccomp:\\t2' in open('/proc/self/status').read()"
SANDBOXES = {
    "confined by Landlock": "libc.prctl(38, 1, 0, 0, 0) or libc.syscall("
    "446, rules := libc.syscall(444, struct.pack('Q', 1 << 11), 8, 0), 0) or libc.close(rules)",
    "confined by PR_SET_MDWE": "libc.prctl(65, 1, 0, 0, 0)",
    "syscall user dispatch": "libc.prctl(59, 1, 0, 0, ctypes.byref(selector := ctypes.c_char()))",
}


@pytest.mark.parametrize("reason", list(SANDBOXES)[1:])
def test_a_restriction_that_proc_does_not_show_keeps_a_process_at_home(home: Node, reason: str) -> None:
    with start(home, PYTHON, "/tmp/recalled.py", user="om") as process:
        assert ask(process, SANDBOXES[reason]) == "0"
        with pytest.raises(MosixError, match=reason):
            migrate(home, process, 2)
        assert ask(process, "1 + 1") == "2"
