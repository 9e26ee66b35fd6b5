"""Reads the commands in the `console` blocks of a page of the manual, and compares output with the page."""

import re
from dataclasses import dataclass, field
from pathlib import Path

PROMPT = re.compile(r"^(root|user)@node(\d)[#$] (.*)$")
BLOCK = re.compile(r"^```console\n(.*?)^```$", re.MULTILINE | re.DOTALL)
MARK = "=== the end of a command ==="


@dataclass
class Typed:
    """One command line and what the document says it prints."""

    command: str
    expected: list[str] = field(default_factory=list)

    def check(self, output: str) -> None:
        seen = "".join(_plain(line) + "\n" for line in output.splitlines())
        assert _pattern(self.expected).fullmatch(seen), f"{self.command}\n{output}"


@dataclass
class Block:
    """The commands of one block, typed by one user into one shell."""

    user: str
    node: int
    lines: list[Typed]


def blocks(document: Path) -> list[Block]:
    found = []
    for text in BLOCK.findall(document.read_text()):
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


def _plain(line: str) -> str:
    """With single spaces, and without the marks that `mostime` gives to an estimated number."""
    return " ".join(re.sub(r"~(?=\d)|(?<=\d)\+(?= runs)", "", line).split())


def _pattern(expected: list[str]) -> re.Pattern[str]:
    """Numbers, hexadecimal words and whitespace may differ; a line of dots matches any lines."""
    lines = []
    for line in expected:
        if line == "...":
            lines.append(r"(?:.*\n)*?")
            continue
        escaped = re.sub(r"\d+", r"\\d+", re.escape(_plain(re.sub(r"[0-9a-f]{16}", "<hex>", line))))
        lines.append(escaped.replace("<hex>", "[0-9a-f]{16}") + r"\n")
    return re.compile("".join(lines))
