"""Part of `make browser`: the first page with 200 made-up nodes and a build that places 100 programs a second."""

import asyncio
from pathlib import Path

import pytest

from tests.browser.made_up_cluster import MadeUpCluster, served_made_up
from tests.browser.walk import WIDE, Address
from tests.browser.webdriver import chromium
from tests.support.paths import CHECKOUT

pytestmark = [pytest.mark.browser, pytest.mark.timeout(400)]
COUNT = "return document.querySelectorAll(arguments[0]).length === arguments[1]"
NODES = (
    "return [...document.querySelectorAll('.nodes tbody tr')].map((row) => row.dataset.node).join() === arguments[0]"
)


async def test_two_hundred_nodes(tmp_path: Path) -> None:
    cluster = MadeUpCluster(200)
    async with served_made_up(tmp_path, cluster) as address:
        await asyncio.to_thread(visit, address, cluster)


def visit(address: Address, cluster: MadeUpCluster) -> None:
    with chromium() as browser:
        browser.size(*WIDE)
        browser.open(address.base + address.path)
        browser.find(".trouble [data-level='good']")
        for selector, count in ((".node-map span", 200), (".nodes tbody tr", 12), ("[data-kind='started']", 2)):
            browser.wait(COUNT, f"{count} of {selector}", selector, count)
        browser.picture(CHECKOUT / "docs/screenshots/cluster-large.png")
        cluster.make_trouble()
        browser.wait(COUNT, "six kinds of trouble", ".trouble li", 6)
        browser.click(browser.button("Show all"))
        browser.wait(COUNT, "all rows", ".nodes tbody tr", 200)
        browser.type(browser.find(".node-list input[type='search']"), "down")
        browser.wait(NODES, "the nodes that are down", "17,18,94")
