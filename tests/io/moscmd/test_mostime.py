"""mostime as a process, without a daemon: the command runs as it would alone."""

import json
import os
import signal
import subprocess
import sys

import pytest

MOSTIME = [sys.executable, "-m", "moscmd.mostime"]


@pytest.fixture
def environment(tmp_path):
    return {"PATH": os.defpath, "OPENMOSIX_RUN_DIR": str(tmp_path)}


def run(environment, *command):
    return subprocess.run(command, env=environment, input="in\n", capture_output=True, text=True, check=False)


def test_the_command_keeps_its_streams_options_and_status(environment):
    done = run(environment, *MOSTIME, "sh", "-c", 'cat; echo "$0"; exit 7', "--json")
    assert (done.returncode, done.stdout) == (7, "in\n--json\n")
    first, second = done.stderr.splitlines()[:2]
    assert first.startswith("mostime: ")
    assert "Nothing is known of its programs. No openMosix daemon runs" in second


def test_the_command_inherits_nothing_from_python(environment):
    command = ["sh", "-c", "env; grep -E '^Sig(Ign|Blk)' /proc/self/status; ls /proc/self/fd"]
    done = run(environment, *MOSTIME, "--json", *command)
    assert done.stdout == run(environment, *command).stdout
    assert json.loads(done.stderr)["data"]["programs"] == []


def test_commands_that_cannot_run_and_scripts_without_an_interpreter(environment, tmp_path):
    (script := tmp_path / "script").write_text("exit 3\n")
    assert run(environment, *MOSTIME, str(script)).returncode == 126
    script.chmod(0o755)
    assert run(environment, *MOSTIME, str(script)).returncode == 3
    missing = run(environment, *MOSTIME, "no-such-command")
    assert missing.returncode == 127
    assert missing.stderr.startswith("mostime: cannot run no-such-command: No such file")


@pytest.mark.parametrize(("signo", "status"), [(signal.SIGINT, -signal.SIGINT), (signal.SIGQUIT, 131)])
def test_a_signal_of_the_terminal_ends_the_command_and_the_report_follows(environment, tmp_path, signo, status):
    command = ["env", "--default-signal", *MOSTIME, "sh", "-c", "ulimit -c 0; echo; read line"]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, env=environment, start_new_session=True, text=True, **pipes) as job:
        job.stdout.readline()
        os.killpg(job.pid, signo)
        assert job.stderr.read().startswith(f"mostime: the command was ended by signal {signo:d}\nmostime: ")
        assert job.wait() == status


def test_orphans_count_and_those_that_outlive_the_command_are_mentioned(environment):
    busy = f"{sys.executable} -c 'import time\nwhile time.process_time() < 0.3: pass'"
    done = run(environment, *MOSTIME, "--json", "sh", "-c", f"({busy} &) | cat; exit 7")
    assert done.returncode == 7
    assert json.loads(done.stderr)["data"]["home_cpu_s"] > 0.25
    pipes = dict.fromkeys(("stdin", "stderr"), subprocess.PIPE)
    with subprocess.Popen([*MOSTIME, "sh", "-c", "exec 3<&0; cat <&3 2>&- &"], env=environment, **pipes) as job:
        assert b"The command has left 1 of its processes running" in job.stderr.read()
