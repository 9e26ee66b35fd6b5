"""Types the commands of docs/tutorial.md on two new nodes with default settings, and compares the output.

The nodes are desks, unless OPENMOSIX_BARE_NODES=1.
"""

import contextlib
import json
import os
import re
import shutil

import pytest

from omlab import desk
from omlab.login import Login
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from tests.support.clusters import own_cluster, start_daemons, wait_for_map
from tests.support.console_blocks import blocks
from tests.support.paths import CHECKOUT

DOCUMENT = CHECKOUT / "docs/tutorial.md"
ALL_TASKS = "    most, best = max(pool.imap(longest, tasks(3_000_000)))\n"
UNTIL_ONE_LEAVES = """\
    import multiprocessing, pathlib
    places = [pathlib.Path(f"/run/openmosix/hpc/pid/{one.pid}/where") for one in multiprocessing.active_children()]
    for _ in range(15):
        most, best = max(pool.imap(longest, tasks(3_000_000)[44:48]))
        if any(place.read_text() == "2\\n" for place in places):
            break
    else:
        raise AssertionError("no worker has left home")
"""
"""The notebook's 60 tasks take a CPU minute.  The test repeats four, with the result, until a worker is away."""
INVITATION = re.compile(r"mosctl join \S+/\w+")
JOB_NOTICE = re.compile(r"^\[\d+\][-+ ].*\n", re.MULTILINE)
"""The shell says when a job in the background starts and ends.  The tutorial leaves that out."""


@pytest.fixture
def lab(run_label):
    is_desk = os.environ.get("OPENMOSIX_BARE_NODES") != "1"
    if is_desk and (missing := desk.missing_program()):
        pytest.skip(missing)
    options = {"start_daemon": False, "same_key": False, "quota_percent": 100, "real_time": True, "desk": is_desk}
    with own_cluster(2, f"{run_label}-tutorial", **options) as made:
        home = made.nodes[1]
        shutil.copytree(CHECKOUT / "examples", home.path_of(f"{ORDINARY_HOME}/openmosix/examples"))
        notebook = home.path_of(f"{ORDINARY_HOME}/openmosix/examples/analysis.ipynb")
        before, after = notebook.read_text().split(json.dumps(ALL_TASKS))
        notebook.write_text(before + json.dumps(UNTIL_ONE_LEAVES) + after)
        home.run(["chown", "-R", ORDINARY_USER, ORDINARY_HOME])
        start_daemons(*made.nodes.values())
        yield made


@pytest.fixture
def type_in(lab):
    """Types a command into the shell that its user keeps open on that node, and returns the output."""
    shells = {}

    def output_of(block, command):
        if (key := (block.user, block.node)) not in shells:
            user = ORDINARY_USER if block.user == "user" else None
            shells[key] = stack.enter_context(Login(lab.nodes[block.node], user))
        output = shells[key].run(command).stdout
        print(f"$ {command}\n{output}", end="")
        return JOB_NOTICE.sub("", output)

    with contextlib.ExitStack() as stack:
        yield output_of


@pytest.mark.needs("gcc", "jupyter-nbconvert", "python3-ipykernel")
@pytest.mark.timeout(600)
def test_commands_print_what_the_tutorial_shows(lab, type_in):
    invitation = ""
    for block in blocks(DOCUMENT):
        for typed in block.lines:
            enter = "\n" * typed.command.startswith("mosctl join")  # for its question; the terminal has no echo
            output = type_in(block, INVITATION.sub(invitation, typed.command) + enter).replace("[y/N] ", "[y/N]\n")
            if found := INVITATION.search(output):
                invitation = found[0]
                output = output.replace(invitation, INVITATION.search(DOCUMENT.read_text())[0])
            typed.check(output)
            if typed.command.startswith("mostime"):
                assert re.search(r"runs, [1-9]\d* away", output), output
                assert lab.nodes[1].run(["mosctl", "nproc"], user=ORDINARY_USER).stdout == "4\n"
            if typed.command.startswith(("mosctl join", "ip link set eth1 up")):
                wait_for_map(lab)
