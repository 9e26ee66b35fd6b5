"""An administrator's daily tasks in the view, in Chromium against a live cluster.

`make browser` covers the rest of the view and takes the screenshots.
"""

import shutil

import pytest

from omprotocol.version import VERSION
from tests.browser.walk import ENTER, RIGHT, Walk, jobs, ref, walk

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.browser, pytest.mark.timeout(400)]


def test_an_administrator_sees_and_steers_the_cluster(run_label: str) -> None:
    with walk(f"{run_label}-browser") as visit:
        do_daily_tasks(visit)


def do_daily_tasks(visit: Walk) -> None:
    with jobs(visit.cluster.nodes[2], 1) as [theirs], jobs(visit.home, 1) as [ours]:
        see_three_nodes(visit)
        visit.menu("Collector", "Start")
        visit.browser.wait("return document.querySelector('.lamp').dataset.state === 'on'", "the collector's lamp")
        set_a_node(visit)
        move_a_process_by_its_window(visit, ours.pid)
        move_a_process_of_another_node(visit, theirs.pid)
        see_the_timeline(visit)
        see_names_as_text(visit)
        run_a_program(visit)
        see_and_print_the_load(visit)
        lose_a_node(visit)
        visit.menu("Collector", "Stop")
        visit.says("collector stopped")


def see_three_nodes(visit: Walk) -> None:
    states = "return [...document.querySelectorAll('.badge')].map((one) => one.textContent).join()"
    visit.browser.wait(f"{states} === '1 up,2 up,3 up'", "three nodes up")
    visit.shows("tr[data-node='2'] .node-facts", f"10.77.0.2{VERSION}")


def set_a_node(visit: Walk) -> None:
    visit.click("Node 2, node2: settings")
    visit.click("Local processes stay: yes", "dialog")
    visit.says("Node 2: local processes stay")
    assert "lstay" in visit.home.run(["mosctl", "status", "2"]).stdout
    visit.close_window()
    visit.click("Node 3, node3: settings")
    slider = ref(visit.browser.find("input[aria-label='Speed of node 3, slider']"))
    before = int(visit.browser.wait("return Number(arguments[0].value) && arguments[0].value", "a speed", slider))
    visit.browser.script("arguments[0].focus()", slider)
    visit.browser.keys(RIGHT)
    visit.says(f"Node 3: speed set to {before + 1}")
    assert f"={before + 1}." in visit.home.run(["mosctl", "getspeed", "3"]).stdout
    visit.close_window()


def move_a_process_by_its_window(visit: Walk, pid: int) -> None:
    visit.open("/processes?text=simulate.py")
    visit.click(str(pid))
    visit.browser.click(visit.browser.find("dialog button[data-node='2']"))
    visit.says(f"Process {pid} moved to node 2")
    assert visit.where(pid) == 2
    visit.shows("dialog dd", "node 2")
    visit.open("/")
    visit.shows("tr[data-node='1'] td[data-what='away']", "1")
    visit.shows("tr[data-node='2'] td[data-what='guests']", "1")
    visit.shows(".events li", f"PID {pid} of node 1, on request")
    visit.shows(".trouble", "Nothing is wrong")
    visit.open("/processes")
    visit.shows(".processes td.place", "2 node2")
    assert "omdiscd" not in visit.browser.script("return document.querySelector('.processes').textContent")
    visit.browser.click(visit.browser.find("[data-what='everything'] input"))
    visit.shows("td.command", "omdiscd")
    visit.click(str(pid))
    visit.click("Home", "dialog")
    visit.says(f"Process {pid} moved home")
    assert visit.where(pid) == 0


def move_a_process_of_another_node(visit: Walk, pid: int) -> None:
    visit.open("/migmon")
    process = f".process[data-home='2'][data-pid='{pid}']"
    visit.drag(process, 3)
    visit.says(f"Process {pid} of node 2 moved to node 3")
    assert visit.where(pid, home=2) == 3
    away = "return document.querySelector(arguments[0])?.classList.contains('away')"
    visit.browser.wait(away, "it drawn away from home", process)


def see_the_timeline(visit: Walk) -> None:
    visit.open("/timeline")
    visit.shows(".longest tr", "".join(("/tmp/simulate.py", "python3", "om", "node 2", "node 3")))
    drawn = """
        const canvas = document.querySelector(".lanes[data-node='3'] canvas");
        const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
        const colours = Array.from({ length: data.length / 4 }, (_, at) => [...data.slice(4 * at, 4 * at + 3)]);
        const wanted = getComputedStyle(document.querySelector("[data-how='moved']")).backgroundColor;
        return colours.some((colour) => `rgb(${colour.join(", ")})` === wanted);
    """
    visit.browser.wait(drawn, "the bar of the moved job")


def see_names_as_text(visit: Walk) -> None:
    name, shown = "r\N{RIGHT-TO-LEFT OVERRIDE}gnp.exe", "r\\u202egnp.exe"
    shutil.copy("/usr/bin/sleep", visit.home.path_of(f"/tmp/{name}"))
    with visit.home.popen([f"/tmp/{name}", "600"], user="om") as job:
        visit.home.run(["migrate", str(job.pid), "2"])
        for page, selector, words in (
            ("/", ".events strong", f"{shown} moved to node 2"),
            ("/timeline", ".longest td", shown),
            ("/migmon", ".process", shown),
            ("/processes", "td.command", f"/tmp/{shown} 600"),
        ):
            visit.open(page)
            visit.shows(selector, words)
            assert name not in visit.browser.script("return document.documentElement.outerHTML")


def run_a_program(visit: Walk) -> None:
    visit.click("Run")
    visit.browser.type(visit.browser.find("dialog input[name='folder']"), "/usr")
    visit.browser.type(
        visit.browser.find("dialog input[name='command']"), f"sh -c 'echo it ran in $PWD; exit 7'{ENTER}"
    )
    visit.shows("dialog", "exit status 7")
    visit.shows("dialog .output", "it ran in /usr")
    visit.close_window()


def see_and_print_the_load(visit: Walk) -> None:
    visit.open("/analyzer")
    visit.shows(".chart .stats", "average")
    assert visit.browser.script("return document.querySelectorAll('.chart').length") == 4
    visit.shows(".moved td", "of node 2, python3")
    assert visit.browser.pdf().startswith(b"%PDF")


def lose_a_node(visit: Walk) -> None:
    visit.open("/")
    visit.shows("tr[data-node='3'] .badge", "3 up")
    visit.cluster.nodes[3].link("down")
    visit.shows("tr[data-node='3'] .badge", "3 down")
    visit.shows(".trouble", "Node 3 (node3) is down")
