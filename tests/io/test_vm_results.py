"""A run of the virtual machines' scenarios resumes with those that have not passed."""

import subprocess
import sys

import pytest

from tests.support.paths import CHECKOUT

RUN = """
import pathlib, sys, pytest
from tests.vm.results import Results
directory = pathlib.Path(sys.argv[1])
pytest.main(["-q", "-pno:cacheprovider", str(directory)], plugins=[Results(directory / "results.tsv", sys.argv[2])])
"""


@pytest.mark.needs("git")
def test_only_a_pass_of_committed_code_since_the_given_commit_is_skipped(tmp_path):
    def commit():
        script = "git init -q; git add .; git -c user.name=test -c user.email=test@localhost commit -qm step"
        subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)

    def resume(since):
        command = ["env", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1", "PYTEST_ADDOPTS=", sys.executable, "-Bc", RUN]
        said = subprocess.check_output([*command, tmp_path, since], cwd=CHECKOUT, text=True)
        return said.splitlines()[-1].partition(" in ")[0]

    scenarios = tmp_path / "test_two.py"
    scenarios.write_text("def test_good(): assert True\ndef test_bad(): assert False\n")
    commit()
    assert resume("HEAD") == "1 failed, 1 passed"
    scenarios.write_text(scenarios.read_text().replace("False", "True"))
    assert resume("HEAD") == "1 passed, 1 deselected"
    commit()
    assert resume("HEAD~") == "1 passed, 1 deselected"
    assert resume("HEAD~") == "2 deselected"
    assert resume("HEAD") == "1 passed, 1 deselected"
