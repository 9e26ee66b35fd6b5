"""Runs every command of docs/user/from-openmosix.md on a node, and compares its output with the page."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.support.clusters import own_cluster

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
ROOT = Path(__file__).resolve().parents[2]
DOCUMENT = ROOT / "docs/user/from-openmosix.md"
PROMPT = re.compile(r"^(root|user)@node(\d)[#$] (.*)$")
BLOCK = re.compile(r"^```console\n(.*?)^```$", re.MULTILINE | re.DOTALL)
MARK = "=== the end of a command ==="


@dataclass
class Typed:
    """One command line and what the document says it prints."""

    command: str
    expected: list[str] = field(default_factory=list)


@dataclass
class Block:
    """The commands of one block, typed by one user into one shell."""

    user: str
    node: int
    lines: list[Typed]


def blocks() -> list[Block]:
    found = []
    for text in BLOCK.findall(DOCUMENT.read_text()):
        block: Block | None = None
        for line in text.splitlines():
            prompt = PROMPT.match(line)
            if prompt:
                block = block or Block(prompt[1], int(prompt[2]), [])
                block.lines.append(Typed(prompt[3]))
            else:
                assert block is not None, line
                block.lines[-1].expected.append(line)
        assert block is not None
        found.append(block)
    return found


def pattern(expected: list[str]) -> re.Pattern[str]:
    """Numbers, hexadecimal words and whitespace may differ; a line of dots matches any lines."""
    lines = []
    for line in expected:
        if line == "...":
            lines.append(r"(?:.*\n)*?")
            continue
        escaped = re.sub(r"\d+", r"\\d+", re.escape(" ".join(re.sub(r"[0-9a-f]{16}", "<hex>", line).split())))
        lines.append(escaped.replace("<hex>", "[0-9a-f]{16}") + r"\n")
    return re.compile("".join(lines))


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
    for block in blocks():
        node = nodes.nodes[block.node]
        outputs = type_in(node, block)
        for typed, output in zip(block.lines, outputs, strict=False):
            seen = "".join(" ".join(line.split()) + "\n" for line in output.splitlines())
            assert pattern(typed.expected).fullmatch(seen), f"{typed.command}\n{seen}"
        assert len(outputs) == len(block.lines) + 1
        if any("init.d" in typed.command for typed in block.lines):
            wait_until_whole(node)


def test_the_document_names_every_command_of_the_how_to() -> None:
    typed = " ".join(typed.command for block in blocks() for typed in block.lines)
    names = "omdiscd showmap setpe migrate mosmon mosctl mosrun mps mtop"
    scripts = "nomig runhome runon cpujob iojob nodecay slowdecay fastdecay"
    for command in f"{names} {scripts}".split():
        assert command in typed
