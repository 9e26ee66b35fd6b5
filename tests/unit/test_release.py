"""The release number is the same wherever it is shown."""

import tomllib

import omdiscd
from moscmd import command
from openmosixview import version
from tests.support.paths import CHECKOUT

PROJECT = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]


def test_daemon_commands_and_view_show_the_release_of_the_package():
    assert {omdiscd.__version__, command.VERSION, version.VERSION} == {PROJECT["version"]}
