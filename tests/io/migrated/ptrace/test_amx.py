"""The XSAVE permissions of a frozen process can be queried, and it continues unharmed."""

import subprocess

import pytest

from migrated.ptrace.amx import is_permitted
from migrated.ptrace.freezer import Freezer

pytestmark = pytest.mark.root
SSE = 1
"""Stands for a component that is permitted: few machines have AMX."""


def test_the_permission_is_read_from_the_process() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        freezer = Freezer.create(process.pid, f"amx-{process.pid}")
        try:
            freezer.freeze()
            assert is_permitted([process.pid], freezer, SSE)
            freezer.freeze()
            assert not is_permitted([process.pid], freezer)
            freezer.freeze()
        finally:
            freezer.release()
        assert process.communicate(b"unharmed")[0] == b"unharmed"
