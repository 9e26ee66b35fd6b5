"""A test suite for pytest-xdist."""

import pytest
from spin import TASKS, spin


@pytest.mark.parametrize("seed", TASKS)
def test_spin(seed, tmp_path):
    (tmp_path / "result").write_text(str(spin(seed)))
    assert int((tmp_path / "result").read_text()) != seed
