"""`[timeouts] scale` reaches every process that reads the configuration."""

import subprocess
import sys

import pytest

from omdiscd.configuration.config import load_config
from omprotocol.errors import MosixError
from omprotocol.timeouts import scale_in


@pytest.mark.parametrize("value", ["0", "101", "2.5", '"3"', "true"])
def test_an_invalid_scale_counts_as_one_and_is_reported_by_the_daemon(value, tmp_path):
    text = f"[timeouts]\nscale = {value}\n"
    assert scale_in(text) == 1
    (tmp_path / "openmosix.toml").write_text(text)
    with pytest.raises(MosixError, match="scale"):
        load_config(tmp_path / "openmosix.toml")


def test_the_scale_multiplies_time_outs_and_the_default_lease(tmp_path):
    (tmp_path / "openmosix.toml").write_text("[timeouts]\nscale = 3\n")
    program = (
        "from migrated.linux.spawn import START_TIMEOUT_S; from omdiscd.configuration.sections import MigrationForm;"
        "print(START_TIMEOUT_S, MigrationForm().lease_s)"
    )
    printed = subprocess.check_output([sys.executable, "-c", program], env={"OPENMOSIX_ETC_DIR": str(tmp_path)})
    assert printed.split() == [b"60.0", b"30.0"]
