"""Runs every command of howto_transcript.md on a node, and compares its output with the transcript."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.support.clusters import own_cluster
from tests.support.console_blocks import MARK, Block, blocks

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
ROOT = Path(__file__).resolve().parents[3]
DOCUMENT = Path(__file__).with_name("howto_transcript.md")


@pytest.fixture(scope="module")
def nodes(run_label: str) -> Iterator[Cluster]:
    with own_cluster(3, f"{run_label}-howto") as made:
        for node in made.nodes.values():
            for script in ("openmosix", "omdiscd"):
                installed = node.path_of(f"/etc/init.d/{script}")
                installed.parent.mkdir(exist_ok=True)
                shutil.copy(ROOT / "init.d" / script, installed)
        yield made


def wait_until_whole(node: Node) -> None:
    """Wait until the map shows all three nodes, as a reader would after starting the daemon."""

    def is_whole() -> bool:
        done = node.run(["showmap"], check=False)
        return done.returncode == 0 and done.stdout.count("10.77.0.") == 3

    node.wait_for(is_whole, "three nodes in the map")


def type_in(node: Node, block: Block) -> list[str]:
    """What each command of a block printed."""
    script = "".join(f"{typed.command}\necho '{MARK}'\n" for typed in block.lines)
    user = "om" if block.user == "user" else None
    done = node.run(["sh", "-c", f"exec 2>&1; cd /; sh -s <<'EOF'\n{script}EOF"], user=user, check=False)
    return done.stdout.split(MARK + "\n")


@pytest.mark.timeout(600)  # some hundred commands, one after the other
def test_commands_print_what_the_document_shows(nodes: Cluster) -> None:
    for block in blocks(DOCUMENT):
        node = nodes.nodes[block.node]
        outputs = type_in(node, block)
        for typed, output in zip(block.lines, outputs, strict=False):
            typed.check(output)
        assert len(outputs) == len(block.lines) + 1
        if any("init.d" in typed.command for typed in block.lines):
            wait_until_whole(node)


def test_the_document_names_every_command_of_the_how_to() -> None:
    typed = " ".join(typed.command for block in blocks(DOCUMENT) for typed in block.lines)
    names = "omdiscd showmap setpe migrate mosmon mosctl mosrun mps mtop"
    scripts = "nomig runhome runon cpujob iojob nodecay slowdecay fastdecay"
    for command in f"{names} {scripts}".split():
        assert command in typed
