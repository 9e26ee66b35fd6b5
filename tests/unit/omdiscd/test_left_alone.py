"""What the balancer leaves alone beyond services: desktop programs, the commands of openMosix, the lists."""

import os
import signal
import socket
import subprocess
import tomllib
from dataclasses import replace
from pathlib import Path

import pytest

from migrated.probe.status import children
from omdiscd.balancing.automatic import NO_LISTS, Selection, exempt_reason, is_part_of_openmosix
from omdiscd.balancing.programs import DesktopClients, exemption, selection_of
from omdiscd.configuration.sections import BalancingForm
from omdiscd.io.program_keys import program_names
from tests.support.paths import CHECKOUT
from tests.unit.omdiscd.test_balancing_rules import JOB

SERVICE = "/system.slice/batch.service"


@pytest.mark.parametrize(
    ("lists", "group", "server", "why"),
    [
        (Selection(), "/", "sound", "connected to a sound server"),
        (Selection(include_programs=("job",)), SERVICE, "display", ""),
        (Selection(include_users=frozenset({1000})), SERVICE, "", ""),
        (Selection(include_users=frozenset({1000})), "/", "display", "display server"),
        (Selection(exclude_programs=("/opt/*",)), "/", "", "exclude_programs"),
        (Selection().for_job(has_consent=False), SERVICE, "", "system service"),
        (Selection().for_job(has_consent=True), SERVICE, "", ""),
        (Selection().for_job(has_consent=True), SERVICE, "display", "display server"),
        (Selection(exclude_programs=("job",)).for_job(has_consent=True), SERVICE, "", "exclude_programs"),
        (Selection(exclude_users=frozenset({1000})).for_job(has_consent=True), SERVICE, "", "exclude_users"),
        (Selection(exclude_programs=("jo",)), "/", "", ""),
        (Selection(exclude_users=frozenset({1000}), include_programs=("*",)), "/", "", "exclude_users"),
    ],
)
def test_the_lists_override_the_defaults(lists: Selection, group: str, server: str, why: str) -> None:
    reason = exempt_reason(JOB, group, {"/opt/bin/job"}, server, lists)
    assert why in reason
    assert bool(why) == bool(reason)


def test_no_list_lets_a_command_of_openmosix_move() -> None:
    commands = [
        *tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]["scripts"],
        *os.listdir(CHECKOUT / "scripts"),
    ]
    for name in [*commands, "moscmd.mosctl.command"]:
        reason = exempt_reason(replace(JOB, command=name[:15]), "/", {name}, lists=Selection(include_programs=("*",)))
        assert reason == "it is part of openMosix", name
    assert not is_part_of_openmosix(JOB, {"openmosixview-notes.sh"})


def test_users_are_names_or_numbers() -> None:
    assert selection_of(BalancingForm(exclude_users=("root", 7, "8", "no such user"))).exclude_users == {0, 7, 8}


def test_a_program_may_be_listed_by_a_symbolic_link(tmp_path: Path) -> None:
    (tmp_path / "python3").symlink_to("python3.11")
    lists = selection_of(BalancingForm(exclude_programs=(f"{tmp_path}/python3",)))
    assert "exclude_programs" in exempt_reason(JOB, "/", {f"{tmp_path.resolve()}/python3.11"}, "", lists)


def test_a_script_is_known_by_its_whole_name(tmp_path: Path) -> None:
    script = tmp_path / "a-name-longer-than-comm"
    script.write_text("#!/bin/sh\necho ready; read line\n")
    script.chmod(0o755)
    with subprocess.Popen([script, "argument"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        names = program_names(process.pid, script.name[:15])
    assert {str(script), script.name, os.path.realpath("/bin/sh")} <= names
    assert "argument" not in names


@pytest.mark.parametrize(
    ("name", "kind"), [(".X11-unix/X0", "display"), ("wayland-0", "display"), ("pulse/native", "sound"), ("db", "")]
)
def test_a_connection_to_a_desktop_server_is_found(tmp_path: Path, name: str, kind: str) -> None:
    address = f"\0/{tmp_path.name}-{os.getpid()}/{name}"
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        server.bind(address)
        server.listen()
        client.connect(address)
        with server.accept()[0], subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[client.fileno()]) as cat:
            assert DesktopClients().server_of(os.getpid()) == kind
            assert DesktopClients().server_of(cat.pid) == ""  # it has only inherited the connection
            client.close()
            assert DesktopClients().server_of(cat.pid) == kind


@pytest.mark.parametrize("shell", ["bash", "dash"])
def test_only_a_shell_that_somebody_types_into_is_left_alone(shell: str) -> None:
    def is_left_alone(pid: int) -> bool:
        return bool(exemption(replace(JOB, pid=pid, command=shell, terminal=34816), (), "", NO_LISTS))

    master, slave = os.openpty()
    command = ["setsid", "--ctty", "env", "--default-signal", "-i", shell, "-i"]
    with (
        open(master, "r+b", buffering=0) as terminal,
        subprocess.Popen(command, stdin=slave, stderr=slave, stdout=-1) as typed,
    ):
        os.close(slave)
        try:
            terminal.write(f"{shell} -c 'echo; sleep 60; :' & (echo; sleep 60; :) &\n".encode())
            assert typed.stdout.read(2) == b"\n\n"
            assert is_left_alone(typed.pid)
            assert [is_left_alone(pid) for pid in children(typed.pid)] == [False, False]
        finally:
            for pid in children(typed.pid):
                os.killpg(pid, signal.SIGKILL)
            typed.kill()
