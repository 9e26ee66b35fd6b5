"""`make browser`: what each window and page does after a reload, a slip of the hand or a cut connection.

Every test runs in Chromium and in Firefox.
"""

import contextlib
import json
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from openmosixview.collector import writing
from openmosixview.collector.schema import open_history
from tests.browser.firefox import Firefox, firefox
from tests.browser.walk import ENTER, PHONE, PORT, WIDE, Walk, ref, served, walk
from tests.browser.webdriver import chromium, until
from tests.e2e.acceptance.test_view_in_browser import do_daily_tasks
from tests.io.openmosixview.test_command import certificate

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.browser, pytest.mark.timeout(400)]
SPIN = ["/usr/bin/python3", "-c", "while True: pass"]
DAY_S = 86400


def test_the_daily_tasks_in_firefox(run_label: str) -> None:
    with walk(f"{run_label}-firefox", start_browser=firefox) as visit:
        do_daily_tasks(visit)


@pytest.fixture(scope="module", params=[chromium, firefox])
def visit(request: pytest.FixtureRequest, run_label: str) -> Iterator[Walk]:
    with walk(f"{run_label}-controls", start_browser=request.param) as made:
        yield made


@contextlib.contextmanager
def another_view(visit: Walk, user: str | None, *options: str) -> Iterator[Walk]:
    with served(visit.home, user, PORT + 1, options) as address:
        other = Walk(visit.cluster, visit.browser, address, None)
        other.open(address.path)
        yield other


def fill(visit: Walk, name: str, keys: str) -> None:
    visit.browser.type(visit.browser.find(f"dialog input[name='{name}']"), keys)


def run(visit: Walk, line: str) -> None:
    visit.open("/")
    visit.click("Run")
    fill(visit, "command", line + ENTER)


def text_of(visit: Walk, selector: str) -> str:
    return str(visit.browser.script("return document.querySelector(arguments[0]).textContent", selector))


def test_run_finds_its_program_after_a_reload_and_can_kill_it(visit: Walk) -> None:
    run(visit, "trap '' TERM; echo begun; sleep 601")
    visit.shows("dialog .output", "begun")
    fill(visit, "command", ENTER)
    visit.open("/help")
    visit.click("Run")
    visit.shows("dialog .output", "begun")
    visit.shows("dialog .runs", "sleep 601")
    assert text_of(visit, "dialog .runs").count("sleep 601") == 1
    visit.click("Stop", "dialog")
    visit.click("Kill", "dialog")
    visit.shows("dialog .why", "ended by signal 9")


def test_a_selection_that_ends_outside_does_not_close_the_window(visit: Walk) -> None:
    visit.open("/")
    visit.click("Run")
    title = "const box = document.querySelector('dialog h2').getBoundingClientRect(); return [box.x + 30, box.y + 8]"
    visit.browser.drag(tuple(visit.browser.script(title)), (3, 3))
    assert visit.browser.script("return document.querySelector('dialog')?.open")
    visit.browser.drag((3, 3), (4, 4))
    visit.browser.wait("return !document.querySelector('dialog')", "the end of the window")


def test_run_reads_the_line_as_a_shell_does(visit: Walk) -> None:
    run(visit, "echo jobs=$(mosctl nproc) && echo b >/tmp/written")
    visit.shows("dialog .why", "exit status 0")
    assert text_of(visit, "dialog .output").strip().removeprefix("jobs=").isdecimal()
    assert visit.home.path_of("/tmp/written").read_text() == "b\n"


def test_run_on_every_node_from_a_page_without_nodes(visit: Walk) -> None:
    visit.open("/help")
    visit.click("Run")
    visit.browser.click(visit.browser.find("dialog input[value='parallel']"))
    fill(visit, "command", f"hostname{ENTER}")
    visit.shows("dialog .why", "On 3 nodes: 0 running, 3 done")
    visit.shows("dialog h3", "Node 3 (node3): exit status 0")
    visit.shows("dialog .why", "sees the host name and the files of this node")


def test_run_with_a_checkpoint_is_protected(visit: Walk) -> None:
    visit.open("/")
    visit.click("Run")
    for name, keys in ("checkpoint", "/tmp/run.ckpt"), ("every", "1"), ("command", f"echo begun; sleep 602{ENTER}"):
        fill(visit, name, keys)
    visit.shows("dialog .output", "begun")
    until(visit.home.path_of("/tmp/run.ckpt").exists, "a checkpoint")
    assert "not protected" not in visit.home.run(["mosrun", "--list"]).stdout + text_of(visit, "dialog .output")
    visit.click("Stop", "dialog")
    visit.shows("dialog .why", "ended by signal 15")


def test_escape_changes_no_speed_and_the_measured_one_comes_back(visit: Walk) -> None:
    def type_speed(keys: str) -> None:
        visit.click("Node 2, node2: settings")
        number = visit.browser.find("input[aria-label='Speed of node 2']")
        visit.browser.wait("return arguments[0].value", "the speed", ref(number))
        visit.browser.script("arguments[0].value = ''", ref(number))
        visit.browser.type(number, keys)

    def speed() -> str:
        return visit.home.run(["mosctl", "getspeed", "2"]).stdout

    visit.open("/")
    type_speed("15")
    visit.close_window()
    assert "=15." not in speed()
    type_speed(f"16{ENTER}")
    until(lambda: "=16." in speed(), "the typed speed")
    visit.click("Use the measured speed", "dialog")
    until(lambda: "=16." not in speed(), "the measured speed")


def test_the_window_of_a_process_stays_true(visit: Walk) -> None:
    with visit.home.popen(["nomig", "sleep", "603"], user="om") as job:
        visit.open("/processes?text=sleep 603")
        visit.click(str(job.pid))
        visit.click("Best node", "dialog")
        visit.says(f"Process {job.pid} stays on node 1")
        load = "return parseInt(document.querySelector('dialog [data-node=\"3\"] .soft').textContent)"
        visit.browser.wait(f"{load} < 20", "an idle node")
        with visit.cluster.nodes[3].popen(["nomig", *SPIN], user="om") as busy:
            visit.browser.wait(f"{load} >= 30", "the load of a busy node")
            busy.kill()
        job.kill()


def test_cpu_time_goes_on_after_a_move(visit: Walk) -> None:
    def seconds() -> int:
        shown = visit.browser.wait("return /(\\d+):(\\d+)\\S* in all/.exec(document.body.textContent)", "the time")
        return 60 * int(shown[1]) + int(shown[2])

    with visit.home.popen(["nomig", *SPIN], user="om") as job:
        visit.open(f"/processes?text={job.pid}")
        visit.click(str(job.pid))
        for node, place in ("2", "node 2"), ("home", "at home"):
            start_s = seconds()
            until(lambda least_s=start_s + 2: seconds() >= least_s, "more CPU time")
            visit.home.run(["migrate", str(job.pid), node])
            visit.shows("dialog dd", place)
            assert seconds() >= start_s + 2
        job.kill()


def test_the_filter_by_node_includes_home_and_outlasts_a_reload(visit: Walk) -> None:
    with visit.home.popen(["sleep", "604"], user="om") as job:
        visit.open("/processes")
        visit.browser.type(visit.browser.find("input[type='search']"), "sleep 604")
        visit.browser.click(visit.browser.find("select[aria-label='Where'] option[value='1']"))
        visit.open(visit.browser.script("return location.pathname + location.search"))
        visit.shows(".processes .link", str(job.pid))
        visit.browser.wait("return document.querySelector('[aria-label=Where]').value === '1'", "the filter")
        job.kill()


def test_a_guest_is_shown_with_its_host_and_its_home(visit: Walk) -> None:
    with visit.home.popen(["sleep", "605"], user="om") as job:
        visit.home.run(["migrate", str(job.pid), "2"])
        visit.open("/processes?home=2&text=sleep 605")
        visit.browser.click(visit.browser.find(".processes tbody .link"))
        visit.shows("dialog dd", "node 2, as a guest from its home, node 1")
        visit.home.run(["openmosixcollector", "-d"])
        visit.open("/history")
        visit.browser.click(visit.browser.find("select[aria-label='Processes of'] option[value='2']"))
        visit.shows(".processes td", "2 node2, guest of node 1")
        visit.home.run(["openmosixcollector", "-k"])
        job.kill()


def test_the_doctor_names_a_missing_device(visit: Walk) -> None:
    host = visit.cluster.nodes[2]
    host.run(["mv", "/dev/fuse", "/dev/fuse.away"])
    try:
        visit.open("/")
        visit.click("Run the doctor")
        visit.shows("dialog .findings", "it cannot take guests: /dev/fuse")
        assert "cannot be reached" not in text_of(visit, "dialog")
    finally:
        host.run(["mv", "/dev/fuse.away", "/dev/fuse"])


def test_the_status_line_forgets_a_cut_connection(visit: Walk) -> None:
    visit.open("/")
    with visit.address.tunnel.cut():
        visit.says("The view does not answer")
    until(lambda: "does not answer" not in text_of(visit, "#status"), "the end of the message")


def test_exit_ends_the_view(visit: Walk) -> None:
    with another_view(visit, None) as other:
        other.menu("More", "Exit")
        other.click("End the view", "dialog .window-foot")
        other.shows("h1", "The view has ended")
        assert other.address.server.wait(60) == 0


def test_a_user_learns_that_roots_collector_runs(visit: Walk) -> None:
    visit.home.run(["openmosixcollector", "-d"])
    with another_view(visit, "om") as theirs:
        theirs.open("/analyzer")
        theirs.shows(".lamp", "Root's collector on")
        theirs.shows(".empty", "only root can read its history")
        visit.home.run(["openmosixcollector", "-k"])
        theirs.shows(".lamp", "Collector off")


def test_a_history_of_five_days_with_a_last_checkpoint(visit: Walk, tmp_path: Path) -> None:
    name = "history-20270101-000000.db"
    now = int(time.time()) // 10 * 10
    row = {"node": 1, "up": True, "busy": 0.5, "used_bytes": 1, "total_bytes": 2, "address": "", "cpus": 1, "speed": 1}
    with contextlib.closing(open_history(tmp_path / "saved" / name, create=True)) as history:
        for t in range(now - 5 * DAY_S, now + 1, 60):
            writing.add_samples(history, t, [row])
        writing.thin(history, now)
        writing.add_mark(history, now + 7.5, "the last one")
    shutil.copytree(tmp_path, visit.home.path_of("/tmp/days"))

    def shown() -> dict:
        query = "return document.querySelector('a[href*=\"export.json\"]')?.search"
        fetched = "return fetch('/api/history/series' + arguments[0]).then((answer) => answer.text())"
        return json.loads(visit.browser.script(fetched, visit.browser.wait(query, "a range")))

    with another_view(visit, None, "--collector-directory", "/tmp/days") as other:
        other.open("/analyzer")
        other.browser.click(other.browser.find(f"select[aria-label='History'] option[value='{name}']"))
        other.browser.click(other.browser.find("select[aria-label='Time shown'] option[value='0']"))
        until(lambda: shown()["start"] <= now - 5 * DAY_S, "all five days")
        other.shows(".chart .stats", "average")
        assert [mark["text"] for mark in shown()["marks"]] == ["the last one"]
        canvas = other.browser.find(".chart canvas")
        while (before := shown())["end"] - before["start"] > 3600:
            other.browser.script("arguments[0].focus()", ref(canvas))
            other.browser.keys("+")
            until(lambda start=before["start"]: shown()["start"] > start, "a shorter range")
        times = [point[0] for point in before["nodes"]["1"]["load"]]
        assert times[1] - times[0] == before["step"], "the graph would be drawn as single points"


def test_the_view_over_tls(visit: Walk) -> None:
    certificate(visit.home.path_of("/tmp"))
    with another_view(visit, None, "--certificate", "/tmp/view.pem", "--private-key", "/tmp/view.key") as other:
        assert other.browser.script("return location.protocol") == "https:"
        other.shows("tr[data-node='3'] .badge", "3 up")
        run(other, "echo over TLS")
        other.shows("dialog .output", "over TLS")


@pytest.mark.parametrize(("page", "cells"), [("/", ".nodes td"), ("/processes?text=omdiscd", ".processes td")])
def test_large_text_on_a_phone(visit: Walk, page: str, cells: str) -> None:
    if isinstance(visit.browser, Firefox):
        pytest.skip("its window cannot be so narrow")
    cut_off = """
        document.documentElement.style.fontSize = "24px";
        const isCut = (cell) => cell.scrollWidth > cell.clientWidth + 1 || cell.getBoundingClientRect().right > 390;
        return [...document.querySelectorAll(arguments[0])].filter(isCut).map((cell) => cell.className);
    """
    visit.browser.size(*PHONE)
    try:
        visit.open(page)
        visit.browser.find(cells)
        assert visit.browser.script(cut_off, cells) == []
    finally:
        visit.browser.size(*WIDE)
