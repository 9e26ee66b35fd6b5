"""Fixtures for browser tests: a virtual cluster, openMosixview on node 1, a browser, and a visitor's actions."""

import contextlib
import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.browser.tunnel import Tunnel
from tests.browser.webdriver import ELEMENT, Browser, chromium
from tests.support.clusters import own_cluster

PORT = 8334
WIDE, PHONE = (1280, 800), (390, 844)
ENTER, ESCAPE, LEFT, RIGHT = "\ue007", "\ue00c", "\ue012", "\ue014"
WORK = "import time\nwhile True: sum(range(60000)); time.sleep(0.05)"
JOB = ["/usr/bin/python3", "/tmp/simulate.py"]
_MIDDLE = """
    const box = document.querySelector(arguments[0])?.getBoundingClientRect();
    return box && [box.x + box.width / 2, box.y + box.height / 2];
"""
_SETTLED = "return new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(() => done(true))))"
StartBrowser = Callable[[], contextlib.AbstractContextManager[Browser]]


class Walk:
    """A visitor's actions.  Each waits for a state of the page or the cluster, never for a fixed time."""

    def __init__(self, cluster: Cluster, browser: Browser, address: ServedView, pictures: Path | None) -> None:
        self.cluster = cluster
        self.home: Node = cluster.nodes[1]
        self.browser = browser
        self.address = address
        self._pictures = pictures

    def open(self, path: str) -> None:
        """Load a page and wait for its live data."""
        self.browser.open(self.address.base + path)
        self.browser.wait("return document.querySelector('.status span:last-child')?.textContent", "the status bar")

    def click(self, label: str, inside: str = "body") -> None:
        """Click the button or link with this text."""
        self.browser.click(self.browser.button(label, inside))

    def menu(self, menu: str, item: str) -> None:
        """Choose an item of a menu."""
        self.click(menu)
        self.click(item, ".menu")

    def close_window(self) -> None:
        """Close the window that is open, by keyboard."""
        self.browser.keys(ESCAPE)
        self.browser.wait("return !document.querySelector('dialog')", "the end of the window")

    def drag(self, process: str, node: int) -> None:
        """Drag a process of migmon to a node with the mouse."""
        start = self.browser.wait(_MIDDLE, f"the process {process}", process)
        end = self.browser.wait(_MIDDLE, f"node {node}", f".node[data-node='{node}']")
        self.browser.drag(tuple(start), tuple(end))

    def says(self, words: str) -> None:
        """Wait for the status bar to show this text."""
        self.browser.wait("return document.getElementById('status').textContent.includes(arguments[0])", words, words)

    def shows(self, selector: str, words: str) -> None:
        """Wait for an element that shows this text."""
        code = (
            "return [...document.querySelectorAll(arguments[0])].some((one) => one.textContent.includes(arguments[1]))"
        )
        self.browser.wait(code, f"{words!r} in {selector}", selector, words)

    def photograph(self, name: str, size: tuple[int, int] = WIDE, is_dark: bool = False) -> None:
        """Save a screenshot, if this walk has a directory for them."""
        if self._pictures is None:
            return
        self.browser.size(*size, is_dark)
        self.browser.script(_SETTLED)
        self.browser.picture(self._pictures / f"{name}.png")
        self.browser.size(*WIDE)

    def where(self, pid: int, home: int = 1) -> int:
        """The node of a process according to its home daemon; 0 is home."""
        done = self.cluster.nodes[home].run(["mps", "--json", "-p", str(pid)], check=False)
        rows = json.loads(done.stdout)["data"] if done.returncode == 0 else []
        return next((int(row["node"]) for row in rows if int(row["pid"]) == pid), -1)


@contextlib.contextmanager
def walk(name: str, pictures: Path | None = None, start_browser: StartBrowser = chromium) -> Iterator[Walk]:
    """Three nodes, the view of root on node 1, and a browser that has opened the printed address."""
    with own_cluster(3, name) as cluster, served(cluster.nodes[1], None, PORT) as address, start_browser() as browser:
        made = Walk(cluster, browser, address, pictures)
        browser.size(*WIDE)
        made.open(address.path)
        assert "token" not in browser.script("return location.href")
        yield made


@dataclass
class Address:
    """The address of a view from this machine: the base URL, and the path with the token that the view printed."""

    base: str
    path: str


@dataclass
class ServedView(Address):
    """A view on a virtual node, with its process and the way to it."""

    server: NodeProcess
    tunnel: Tunnel


@contextlib.contextmanager
def served(node: Node, user: str | None, port: int, options: Sequence[str] = ()) -> Iterator[ServedView]:
    """A view of some user on a node, reachable from here as by `ssh -L`."""
    log = f"/tmp/view-{user}-{port}.log"
    words = ["openmosixview", "--no-browser", "--port", str(port), *options]
    view = node.popen(words, user=user, stdout=PIPE, stderr=log)
    try:
        line = b""
        assert view.stdout is not None
        while not line.endswith(b"\n"):
            byte = view.stdout.read(1)
            assert byte, node.path_of(log).read_text()
            line += byte
        path = line.decode().split(f":{port}", 1)[1].strip()
        with Tunnel(node.init_pid, port) as tunnel:
            scheme = "https" if b"https:" in line else "http"
            yield ServedView(f"{scheme}://127.0.0.1:{tunnel.port}", path, view, tunnel)
    finally:
        if view.poll() is None:
            view.send_signal(15)
        view.wait(60)
        view.close()


@contextlib.contextmanager
def jobs(node: Node, count: int, words: Sequence[str] = ()) -> Iterator[list[NodeProcess]]:
    """Programs of the user om that compute a little."""
    node.path_of("/tmp/simulate.py").write_text(WORK)
    processes = [node.popen([*JOB, *words, f"--part={part}"], user="om") for part in range(1, count + 1)]
    try:
        yield processes
    finally:
        for process in processes:
            process.kill()
            process.wait(60)
            process.close()


def ref(element: str) -> dict[str, Any]:
    """An element as an argument of a script."""
    return {ELEMENT: element}
