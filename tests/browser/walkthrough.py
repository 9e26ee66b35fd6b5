"""`make browser`: visits every page and state of the view in Chromium, and saves screenshots in docs/screenshots.

tests/e2e/acceptance/test_view_in_browser.py covers an administrator's daily tasks.  This file covers the rest:
keyboard use, actions on all nodes, other users, markup in names, and missing data.
"""

import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab import demo_build
from omlab.process import NodeProcess
from tests.browser.walk import ENTER, ESCAPE, PHONE, PORT, RIGHT, Walk, jobs, ref, served, walk
from tests.browser.webdriver import until

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.browser, pytest.mark.timeout(400)]
SCREENSHOTS = Path(__file__).parents[2] / "docs/screenshots"
NO_TOKEN = "mosctl join 10.77.0.1:5427/…"
ROWS = "return document.querySelectorAll('.nodes tbody tr').length"
BUILT_FILES = 36


@pytest.fixture(scope="module")
def visit(run_label: str) -> Iterator[Walk]:
    SCREENSHOTS.mkdir(exist_ok=True)
    with walk(f"{run_label}-walk", SCREENSHOTS) as made, jobs(made.cluster.nodes[2], 3), jobs(made.cluster.nodes[3], 2):
        made.home.run(["openmosixcollector", "-d"])
        yield made
        made.home.run(["openmosixcollector", "-k"])


@pytest.fixture(scope="module", autouse=True)
def ours(visit: Walk) -> Iterator[list[NodeProcess]]:
    with jobs(visit.home, 4) as made:
        yield made


def test_the_table_of_nodes(visit: Walk) -> None:
    visit.open("/")
    visit.browser.wait(f"{ROWS} === 3", "three rows")
    visit.shows("tr[data-node='3'] button", "node3")
    visit.click("node2")
    number = visit.browser.find("input[aria-label='Speed of node 2']")
    visit.browser.script("arguments[0].value = ''", ref(number))
    visit.browser.type(number, f"20000{ENTER}")
    visit.says("Node 2: speed set to 20000")
    assert "=20000." in visit.home.run(["mosctl", "getspeed", "2"]).stdout
    visit.close_window()
    visit.shows("tr[data-node='2'] .c-speed", "20000")


def test_all_nodes_at_once_after_asking(visit: Walk) -> None:
    visit.open("/")
    visit.click("Settings of all nodes")
    for answer, status in (("no", "stay"), ("yes", "up.")):
        visit.click(f"Automatic migration: {answer}", "dialog")
        visit.click("Set on all nodes", "dialog")
        visit.says(f"All nodes: automatic migration {'off' if answer == 'no' else 'on'} on 3 of 3")
        for number in (1, 2, 3):
            assert status in visit.home.run(["mosctl", "status", str(number)]).stdout


def test_a_node_is_stopped_and_started(visit: Walk) -> None:
    visit.open("/")
    visit.click("Node 3, node3: settings")
    visit.shows("dialog dd", "10.77.0.3")
    visit.photograph("node")
    visit.click("Stop openMosix", "dialog")
    visit.click("Stop openMosix", "dialog .window-foot")
    visit.says("Node 3: openMosix stopped")
    visit.shows("tr[data-node='3'] .badge", "3 stopped")
    refused = visit.home.run(["migrate", str(1), "3"], check=False)
    assert refused.returncode == 255
    visit.click("Start openMosix", "dialog")
    visit.says("Node 3: openMosix started")
    visit.shows("tr[data-node='3'] .badge", "3 up")
    visit.close_window()


def test_processes_of_all_nodes(visit: Walk, ours: list[NodeProcess]) -> None:
    visit.home.run(["migrate", str(ours[0].pid), "2"])
    visit.open("/processes?home=all&text=simulate.py")
    visit.shows(".processes .chip", "migrated")
    visit.browser.wait("return document.querySelectorAll('.processes tbody tr').length === 9", "nine jobs")
    visit.photograph("processes")
    visit.photograph("processes-phone", PHONE, is_dark=True)
    visit.open("/processes?text=simulate.py")
    visit.click(str(ours[0].pid))
    visit.shows("dialog .explain", f"Process {ours[0].pid} runs on node 2")
    assert "would be loaded" not in visit.browser.script("return document.querySelector('dialog').textContent")
    visit.photograph("process")
    visit.close_window()
    visit.open("/processes?text=simulate.py")
    visit.click("Guests of all nodes")
    visit.shows("dialog .guest", f"node 1, pid {ours[0].pid}")
    visit.cluster.nodes[2].run(["sh", "-c", "migrate $(pgrep -o -u om -f simulate.py) 1"])
    visit.shows("dialog .guest h3", "Node 1, ")
    visit.photograph("guests")
    # The balancer may have sent more guests meanwhile; each has its own card.
    name = visit.browser.script("return document.querySelector('dialog .guest h3').textContent")
    visit.click("Go to home node", "dialog .guest:first-child")
    gone = "return ![...document.querySelectorAll('dialog .guest h3')].some((one) => one.textContent === arguments[0])"
    visit.browser.wait(gone, f"{name} gone", name)


def test_a_process_is_moved_by_keyboard_alone(visit: Walk, ours: list[NodeProcess]) -> None:
    pid = ours[1].pid
    process = f".process[data-home='1'][data-pid='{pid}']"
    visit.open("/migmon")
    visit.drag(process, 3)
    visit.says(f"Process {pid} moved to node 3")
    away = "return document.querySelector(arguments[0])?.classList.contains('away') === arguments[1]"
    visit.browser.wait(away, "it drawn away from home", process, True)
    visit.photograph("migmon")
    visit.photograph("migmon-dark", is_dark=True)
    visit.browser.script("document.querySelector(arguments[0]).focus()", process)
    visit.browser.keys("h")
    visit.says(f"Process {pid} moved home")
    visit.browser.wait(away, "it drawn at home", process, False)
    visit.browser.script("document.querySelector(arguments[0]).focus()", process)
    visit.browser.keys(ENTER, RIGHT, ENTER)
    visit.says(f"Process {pid} moved to node 2")
    assert visit.where(pid) == 2


def test_a_program_with_settings_of_mosrun(visit: Walk) -> None:
    visit.open("/")
    visit.click("Run")
    visit.browser.type(visit.browser.find("dialog input[name='command']"), "sh -c 'echo it ran; exit 7'")
    visit.browser.click(visit.browser.find("dialog input[value='nodes']"))
    visit.browser.type(visit.browser.find("dialog input[name='nodes']"), "2-3")
    visit.browser.click(visit.browser.find("dialog summary"))
    visit.browser.click(visit.browser.find("dialog input[value='cpu']"))
    visit.click("Execute", "dialog")
    visit.shows("dialog", "exit status 7")
    visit.shows("dialog .why", "mosrun -j2-3 -c")
    visit.photograph("run")
    visit.close_window()


def test_a_program_on_every_node_at_once(visit: Walk) -> None:
    def places() -> list[int]:
        lines = visit.home.run(["mps", "-eww", "-o", "pid,args"]).stdout.splitlines()
        return sorted(int(line.split()[1]) for line in lines if "in parallel" in line)

    visit.open("/")
    visit.click("Run")
    program = "import time; print('in parallel', flush=True); time.sleep(600)"
    visit.browser.type(visit.browser.find("dialog input[name='command']"), f'/usr/bin/python3 -c "{program}"')
    visit.browser.click(visit.browser.find("dialog input[value='parallel']"))
    visit.click("Execute", "dialog")
    visit.shows("dialog .why", "On 3 nodes: 3 running")
    until(lambda: places() == [0, 2, 3], "one on each node")
    visit.shows("dialog .one-of-many", "in parallel")
    visit.photograph("run-parallel")
    visit.click("Stop", "dialog")
    for node in (1, 2, 3):
        visit.shows("dialog h3", f"Node {node} (node{node}): ended by signal 15")


def test_markup_in_a_name_is_shown_as_text(visit: Walk) -> None:
    name = "<img src=x onerror=document.title=1>"
    process = visit.home.popen(["/bin/bash", "-c", f"exec -a '{name}' sleep 600"], user="om")
    try:
        visit.open("/processes?text=onerror")
        visit.shows("td.command", name)
        assert visit.browser.script("return document.querySelectorAll('main img').length") == 0
        assert "openMosixview" in visit.browser.script("return document.title")
    finally:
        process.kill()
        process.wait(60)
        process.close()


def test_a_build_on_the_timeline(visit: Walk) -> None:
    demo_build.write_project(visit.home)
    visit.open("/timeline")
    objects, began = [f"part{part}.o" for part in range(1, BUILT_FILES + 1)], time.monotonic()
    with visit.home.popen(["make", "-sC", "project", "-j7", *objects], user="om") as make:
        visit.browser.wait("return document.querySelector('.longest').textContent.includes('part')", "the build")
        assert make.wait(300) == 0
    visit.click("1 min" if time.monotonic() - began > 30 else "20 s")
    visit.browser.script("document.querySelector('.said').textContent = 'Ready'")
    visit.photograph("timeline")
    visit.photograph("timeline-dark", is_dark=True)
    visit.photograph("timeline-phone", PHONE)
    visit.click("5 min")
    visit.click("Pause")
    visit.browser.type(visit.browser.find("input[type='search']"), "part17")
    visit.shows(".longest td", "part17.c")
    visit.click("Follow")


def test_the_history_pages(visit: Walk) -> None:
    visit.home.run(["openmosixcollector", "-n", "by command"])
    exported = "openmosixcollector", "--export", "csv"
    until(lambda: len(visit.home.run([*exported]).stdout.splitlines()) > 18, "six samples of three nodes")
    visit.open("/analyzer")
    visit.shows(".chart .stats", "average")
    visit.photograph("analyzer")
    visit.photograph("analyzer-dark", is_dark=True)
    visit.browser.click(visit.browser.find("input[aria-label^='Compare Node 1']"))
    visit.browser.click(visit.browser.find("input[aria-label^='Compare Node 2']"))
    visit.shows(".chart h2", "Compared nodes")
    visit.open("/history")
    visit.browser.type(visit.browser.find("input[type='search']"), "simulate")
    visit.shows("td.command", "simulate.py")
    visit.photograph("history")


def test_the_first_page_of_a_cluster_that_is_well(visit: Walk) -> None:
    visit.open("/")
    visit.shows(".trouble", "Nothing is wrong")
    visit.shows(".events", "python3 moved")
    visit.shows(".tile[data-what='gain']", "moves")
    visit.shows(".jobs-away td", "would ")
    visit.shows(".jobs-away td", "python3 simulate.py")
    visit.browser.script("document.querySelector('.said').textContent = 'Ready'")
    visit.photograph("cluster")
    visit.photograph("cluster-dark", is_dark=True)
    visit.photograph("cluster-phone", PHONE)
    visit.click("Add a machine")
    visit.click("Make an invitation", "dialog")
    visit.shows("dialog code", "mosctl join 10.77.0.1:")
    visit.browser.script("document.querySelector('dialog code').textContent = arguments[0]", NO_TOKEN)
    visit.photograph("invite")


def test_trouble_is_seen_at_a_glance(visit: Walk) -> None:
    with visit.home.popen(["sleep", "900"], user="om") as job:
        visit.home.run(["migrate", str(job.pid), "3"])
        visit.cluster.nodes[2].run(["mosctl", "drain"])
        visit.cluster.nodes[3].link("down")
        visit.open("/")
        for words in ("waiting for node 3", "Node 3 (node3) is down", "Node 2 (node2) is drained"):
            visit.shows(".trouble", words)
        visit.photograph("cluster-trouble")
        visit.photograph("cluster-trouble-phone", PHONE)
        visit.click("Check node 3")
        visit.shows("dialog strong", "failed")
        visit.photograph("doctor")
        visit.open("/processes?node=-1")
        visit.shows(".processes .chip.bad", "waiting for node 3")
        visit.click(str(job.pid))
        visit.shows("dialog .banner.bad", "is waiting for node 3, which cannot be reached")
        assert visit.browser.script("return arguments[0].disabled", ref(visit.browser.button("Home", "dialog")))
        visit.photograph("process-waiting")
        visit.cluster.nodes[3].link("up")
        visit.cluster.nodes[2].run(["mosctl", "undrain"])
        visit.open("/")
        visit.browser.wait("return !document.querySelector('.trouble [data-level=bad]') && " + ROWS[7:], "the node")
        job.kill()


def test_an_interrupted_job_shows_how_it_is_restarted(visit: Walk) -> None:
    argv = ["mosrun", "--checkpoint", "/tmp/week 1", "--every", "1", "sleep", "900"]
    with visit.home.popen(argv, user="om") as job:
        visit.open("/")
        visit.shows(".checkpoints .chip", "running")
        visit.home.wait_for(lambda: "not yet" not in visit.home.run(["mosrun", "--list"]).stdout, "a checkpoint")
        savers = visit.home.run(["pgrep", "-f", "mosrun --checkpoint"]).stdout.split()
        visit.home.run(["kill", "-KILL", *savers, str(job.pid)], check=False)
    visit.shows(".checkpoints .copy", "mosrun --restart '/tmp/week 1' --every 1")


def test_a_job_that_is_not_protected_shows_why(visit: Walk) -> None:
    script = "mosrun --checkpoint /tmp/piped --every 1 sh -c 'until [ -e /tmp/seen ]; do sleep 1; done' | cat"
    with visit.home.popen(["sh", "-c", script], user="om"):
        visit.open("/")
        for words in "not protected", "is a pipe to process":
            visit.shows(".checkpoints tbody", words)
        visit.browser.wait("return document.querySelector('.checkpoints [data-saved]')?.textContent", "its age")
        visit.home.run(["touch", "/tmp/seen"])


def test_another_user_can_look_and_is_told_why_changes_are_refused(visit: Walk) -> None:
    with served(visit.home, "om", PORT + 1) as address:
        theirs = Walk(visit.cluster, visit.browser, address, SCREENSHOTS)
        theirs.open(address.path)
        theirs.shows("tr[data-node='2'] button", "node2")
        theirs.click("node2")
        slider = ref(visit.browser.find("input[aria-label='Speed of node 2, slider']"))
        assert "you are om" in visit.browser.wait("return arguments[0].disabled && arguments[0].title", "why", slider)
        theirs.open("/analyzer")
        theirs.shows(".empty", "Nothing was collected yet")
        theirs.photograph("state-empty")
        with visit.home.popen(["sleep", "600"]):
            theirs.open("/processes?text=sleep")
            visit.browser.click(visit.browser.find(".processes tbody .link"))
            theirs.shows("dialog .banner", "You may look, but not touch")
            theirs.shows("dialog .explain", "ode")
            theirs.photograph("state-not-permitted")
    visit.browser.devtools("Network.clearBrowserCookies", {})


def test_missing_data_is_shown_as_such(visit: Walk) -> None:
    with served(visit.home, None, PORT + 2) as address:
        daemon = int(visit.home.run(["pgrep", "-o", "omdiscd"]).stdout)
        late = Walk(visit.cluster, visit.browser, address, SCREENSHOTS)
        visit.home.run(["kill", f"-{signal.SIGSTOP.value}", str(daemon)])
        late.open(address.path)
        late.shows(".empty", "Asking the daemon")
        late.photograph("state-loading")
        visit.home.run(["kill", f"-{signal.SIGCONT.value}", str(daemon)])
        visit.browser.wait(f"{ROWS} === 3", "three rows")
        visit.home.kill_daemon()
        late.shows(".banner:not([hidden])", "The daemon does not run")
        late.photograph("state-no-daemon")
        visit.browser.keys(ESCAPE)
    late.shows(".banner:not([hidden])", "The view does not answer")
    late.photograph("state-no-view")
