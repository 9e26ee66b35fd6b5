"""Terminal input for a migrated job that does not read, changes modes, has children, or loses its terminal."""

import os
import re
import termios

import pytest

from omlab.node import Node
from tests.support.shell_screen import PROMPT, Screen
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def deaf_job(screen: Screen, rest_of_line: str = "") -> int:
    """Start a migrated job that reports pending input without reading it, and exits at SIGUSR1."""
    screen.type(f"/usr/bin/python3 /tmp/deaf.py {rest_of_line}\n")
    return sent_away(screen)


def sent_away(screen: Screen) -> int:
    """The job that reports that it is ready."""
    pid = int(re.findall(r"(\d+) is ready", screen.expect(" is ready"))[-1])
    screen.node.run(["migrate", str(pid), "2"])
    return pid


@pytest.mark.parametrize("goes_on", [False, True])
def test_what_is_typed_ahead_is_for_the_shell(home: Node, screen: Screen, goes_on: bool) -> None:
    pid = deaf_job(screen)
    screen.type("echo $((6 * 7))\necho $((7 *")
    screen.expect("keys have come")
    if goes_on:
        home.run(["migrate", str(pid), "3"])
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    screen.expect("42\r\n")
    screen.type(" 8))\n")
    screen.expect("56\r\n")


@pytest.mark.parametrize("name", ["KILL", "STOP"])
def test_what_is_typed_ahead_is_for_the_shell_after_a_signal(home: Node, screen: Screen, name: str) -> None:
    pid = deaf_job(screen)
    screen.type("echo $((6 * 7))\necho $((7 * 8))\n")
    screen.expect("keys have come")
    home.run(["kill", f"-{name}", str(pid)])
    screen.expect("42\r\n")
    screen.expect("56\r\n")
    screen.type("kill -USR1 %1 && fg; echo $((8 * 9))\n")
    screen.expect("72\r\n")
    screen.type("echo $((9 * 9))\n")
    assert "42" not in screen.expect("81\r\n").split()


def test_what_a_killed_job_has_read_is_not_for_the_shell(home: Node, screen: Screen) -> None:
    pid = script_away(screen, "read line; echo got $line; exec sleep 600")
    home.run(["kill", "-USR1", str(pid)])
    screen.type('word=secret\necho "<$word>" $((6 * 7))\n')
    screen.expect("got word")
    home.run(["kill", "-KILL", str(pid)])
    assert screen.expect(" 42").endswith("<> 42")


def test_a_job_without_a_descriptor_for_its_terminal_comes_home_to_ask(home: Node, screen: Screen) -> None:
    where = "grep -c ^Seccomp:.0 /proc/self/status"
    script = f'a=$(bash -c "{where}"); read b </dev/tty; echo "$b at home: $a $({where})" >/dev/tty'
    pid = script_away(screen, script, "</dev/null 2>&1 | cat")
    home.run(["kill", "-USR1", str(pid)])
    screen.type("yes\n")
    screen.expect("yes at home: 0 1")


def test_ctrl_c_discards_what_was_typed_ahead(screen: Screen) -> None:
    screen.type("stty -noflsh\n")
    deaf_job(screen)
    screen.type("word=regretted\n")
    screen.expect("keys have come")
    screen.type("\x03")
    screen.expect(PROMPT)
    screen.type('echo "<$word>" $((6 * 7))\n')
    assert screen.expect(" 42").endswith("<> 42")


def test_keys_wait_for_a_pager_that_is_busy(home: Node, screen: Screen) -> None:
    pid = deaf_job(screen, "| bash -c 'exec 3</dev/tty; read; read -u 3 key; echo pager has $key'")
    screen.type("q\n")
    home.run(["migrate", str(pid), "3"])  # takes far longer than unread keys stay with the job
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    assert "keys have come" not in screen.expect("pager has q")


def script_away(screen: Screen, script: str, ending: str = "") -> int:
    """A shell that runs `script` away once it has got SIGUSR1."""
    wait = 'trap go=1 USR1; echo $$ is" "ready; until [ $go ]; do sleep 0.05; done'
    screen.type(f"sh -c '{wait}; {script}' {ending}\n")
    return sent_away(screen)


@pytest.mark.parametrize("then", [3, "home"])
def test_lines_and_their_ends_typed_ahead_stay_apart(home: Node, screen: Screen, then: int | str) -> None:
    pid = script_away(screen, "echo $(head -n 1)-$(wc -l)-$(wc -l)-")
    screen.type("first\na\n\x04b\nc\n\x04")
    home.run(["bash", "-c", f"migrate {pid} {then} && kill -USR1 {pid}"])
    screen.expect("first-1-2-")


def test_what_was_typed_before_a_password_is_no_part_of_it(home: Node, screen: Screen) -> None:
    pid = script_away(screen, '/usr/bin/python3 -c "import getpass; print([getpass.getpass()])"')
    screen.type("too\nearly\nand half")
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    screen.expect("Password:")
    screen.type("secret\n")
    assert screen.expect("']").endswith("['secret']")


def test_a_special_key_that_is_changed_away(home: Node, screen: Screen) -> None:
    pid = script_away(screen, "stty erase @; echo set $?; read word; echo $word.")
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    screen.expect("set 0")
    screen.type("rigx@ht\n")
    screen.expect("right.")


def test_a_job_moved_in_the_background_gets_foreground_modes_and_size(home: Node, screen: Screen) -> None:
    pid = script_away(screen, "echo $(wc -l) in $(stty size)", "&")
    screen.type(f"stty rows 17 cols 171; kill -USR1 {pid}; wait %1; fg\n")
    screen.expect("Stopped")
    home.wait_for(lambda: termios.tcgetattr(screen.terminal)[3] & termios.ICANON, "the job's modes")
    screen.type("a\n\x04")
    screen.expect("1 in 17 171")


@pytest.mark.parametrize("command", ["kill %1", slow("kill -9 %1"), "kill -HUP $$"])
def test_job_control_reaches_a_child_forked_away(home: Node, screen: Screen, command: str) -> None:
    pid = script_away(screen, 'sed -u "s/^/heard /"; true')
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    for word in ("one", "two"):
        screen.type(f"{word}\n")
        screen.expect(f"heard {word}")
        screen.type("\x1a")
        screen.expect("Stopped")
        screen.expect(PROMPT)
        screen.type("fg\n" if word == "one" else f"{command}\n")
    wait_for_end(home, pid)


def wait_for_end(home: Node, pid: int) -> None:
    home.wait_for(lambda: not home.path_of(f"/run/openmosix/away/{pid}").exists(), "the end of all of the job")


@pytest.mark.parametrize("ending", [slow("</dev/null 2>&1 | cat"), "| cat"])
@pytest.mark.parametrize("then", ["wait", "exit"])
def test_ctrl_c_reaches_a_child_forked_away(home: Node, screen: Screen, ending: str, then: str) -> None:
    pid = script_away(screen, f'env --default-signal sh -c "echo born $?; exec sleep 600" & {then}', ending)
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    screen.expect("born 0")
    home.wait_for(lambda: then == "wait" or not home.path_of(f"/proc/{pid}").exists(), "the end of its parent")
    screen.type("\x03")
    wait_for_end(home, pid)


def test_a_job_outlives_its_terminal_and_moves_on(home: Node, screen: Screen) -> None:
    fails = "while echo written $?; do sleep 0.05; done; touch hung-up-$$; while [ -e hung-up-$$ ]; do sleep 0.05; done"
    pid = script_away(screen, f"{fails}; {fails}", "& disown")
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    screen.expect("written 0")
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), screen.terminal)
    for place in ("3", "home"):
        home.wait_for(home.path_of(f"/tmp/hung-up-{pid}").exists, "a write that fails")
        home.run(["migrate", str(pid), place])
        home.path_of(f"/tmp/hung-up-{pid}").unlink()
    wait_for_end(home, pid)
