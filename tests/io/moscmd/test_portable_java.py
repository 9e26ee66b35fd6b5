"""A JVM below `mosrun --portable` does without AVX-512, and says nothing about it."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from moscmd.portable_java import wrap_java
from omprotocol.portable import portable_variables

pytestmark = [
    pytest.mark.needs("javac"),
    pytest.mark.skipif(" avx2" not in Path("/proc/cpuinfo").read_text(), reason="needs a processor with AVX2"),
]
FLAGS = ["-XX:+PrintFlagsFinal", "-version"]


@pytest.fixture
def portable(tmp_path, monkeypatch):
    def run(*words, **variables):
        environment = {"PATH": "/usr/bin:/bin", "XDG_CACHE_HOME": str(tmp_path)} | variables
        monkeypatch.setattr(os, "environ", environment | portable_variables(environment))
        wrap_java(command := list(words))
        return subprocess.run(command, env=os.environ, capture_output=True, text=True, check=True)

    return run


def avx_of(done):
    """The level, and whether an option has set it: a processor without AVX-512 has 2 anyway."""
    (line,) = (line for line in done.stdout.splitlines() if " UseAVX " in line)
    return int(line.split()[3]), "{default}" not in line


def test_java_gets_the_option_and_prints_what_it_always_does(portable):
    plain = subprocess.run(["java", *FLAGS], capture_output=True, text=True, check=True)
    for words in ["java"], [shutil.which("java")], ["sh", "-c", 'java "$@"', "sh"]:
        done = portable(*words, *FLAGS)
        assert (avx_of(done), done.stderr) == ((2, True), plain.stderr)


def test_the_users_own_level_wins(portable):
    assert avx_of(portable("java", "-XX:UseAVX=1", *FLAGS)) == (1, True)
    assert avx_of(portable("java", *FLAGS, JAVA_TOOL_OPTIONS="-XX:UseAVX=1")) == (1, True)
    done = portable("java", *FLAGS, JAVA_TOOL_OPTIONS="-Da=b")
    assert (avx_of(done), done.stderr.splitlines()[0]) == ((2, True), "Picked up JAVA_TOOL_OPTIONS: -Da=b")


def test_a_script_finds_the_jdk_by_the_path_of_java(portable):
    script = 'cd "$(dirname "$(readlink -f "$(command -v java)")")/.."; ls . bin lib/; bin/javac -version'
    assert portable("sh", "-ec", script).stdout == subprocess.check_output(["sh", "-ec", script], text=True)


def test_without_a_cache_java_runs_after_a_warning(portable, capfd):
    portable("java", "-version", XDG_CACHE_HOME="/dev/null")
    assert "Java may use AVX-512" in capfd.readouterr().err
