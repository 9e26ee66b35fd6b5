"""The fields of an rseq area are the kernel's, so a move must not bring along those of the last node.

A kernel that offers 33 bytes kills a thread whose numbers were overwritten; tests/vm/scenario_unstable.py shows that.
An older one only sets them again, so this test watches a byte beside them, which it leaves alone.
"""

import pytest

from migrated.linux import kernel_features
from migrated.linux.kernel_features import Feature
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.fuse,
    pytest.mark.skipif(not kernel_features.has(Feature.EXTENSIBLE_RSEQ), reason="needs Linux 6.3"),
]


@pytest.mark.parametrize("mib", [1, 40], ids=["last pass", "rounds"])
def test_no_page_is_written_over_a_registered_area(home: Node, mib: int) -> None:
    command = "env", "GLIBC_TUNABLES=glibc.pthread.rseq=0", PYTHON, "/tmp/rseq_area.py", str(mib), "1"
    with start(home, *command, user="om") as process:
        for node in (2, 3):
            assert ask(process, "mark") == "16 1 True"
            migrate(home, process, node)
            assert ask(process, "report").split()[1:] == ["0", "True"]
