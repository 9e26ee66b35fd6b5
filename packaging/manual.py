"""Makes the manual pages in docs/man from docs/man/source and the real option parsers.

Usage: .venv/bin/python packaging/manual.py

A source is plain text: the first line "name(section) - what it is", then "## SECTION" headings, "- term: text" for
lists, indented lines for examples, *word* for bold. OPTIONS and EXAMPLES come from the command's own parser.
A line "@include PATH" inserts a Markdown page of the repository, so that its text is written only once.
The first line may name several commands, as in "mosrun, nomig(1)"; the pages of the others are links to the first.
"""

import argparse
import os
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(ROOT), str(ROOT / "packaging")]

from parsers import COMMANDS, options_of, parser_of  # noqa: E402

SOURCE = ROOT / "docs/man/source"
TARGET = ROOT / "docs/man"
MANUAL = "openMosix in user space"


def main() -> int:
    """Write every page."""
    for source in sorted(SOURCE.glob("*.txt")):
        for file_name, text in pages_of(source).items():
            (TARGET / file_name).write_text(text, encoding="utf-8")
    return 0


def pages_of(source: Path) -> dict[str, str]:
    """The page of a source and the links to it, by file name."""
    name, section = source.stem.rsplit(".", 1)
    text = source.read_text(encoding="utf-8")
    links = {f"{other}.{section}": f".so man{section}/{source.stem}\n" for other in _names(text)[1:]}
    return {source.stem: page(name, section, text), **links}


def _names(text: str) -> list[str]:
    return text.partition("(")[0].split(", ")


def page(name: str, section: str, text: str) -> str:
    """One page in man's macros."""
    title, _, body = text.partition("\n")
    body = re.sub(r"^@include (.+)$", lambda found: _from_markdown(ROOT / found[1]), body, flags=re.MULTILINE)
    names, summary = ", ".join(_names(title)), title.partition(" - ")[2]
    parts = [f'.TH {name.upper()} {section} "" "{MANUAL}"', ".SH NAME", f"{_escape(names)} \\- {_escape(summary)}"]
    parser = parser_of(name) if name in COMMANDS else None
    if parser is not None and "## SYNOPSIS" not in body:
        usage = " ".join(parser.format_usage().removeprefix("usage: ").split())
        parts += [".SH SYNOPSIS", _bold_first(usage)]
    for part in re.split(r"^## ", body, flags=re.MULTILINE)[1:]:
        heading, _, content = part.partition("\n")
        if heading == "SEE ALSO":
            parts += _examples(parser)
            if section in "18" and "## EXIT STATUS" not in body:
                parts += [".SH EXIT STATUS", "See openmosix(7)."]
        parts += [f".SH {heading}", *_body(content)]
        if heading == "DESCRIPTION" and parser is not None:
            parts += [".SH OPTIONS", *_options(parser)]
    return "\n".join(parts) + "\n"


def _examples(parser: argparse.ArgumentParser | None) -> list[str]:
    lines = getattr(parser, "_examples", "").strip().splitlines()
    return [".SH EXAMPLES", ".nf", *(_escape(line.strip()) for line in lines), ".fi"] if lines else []


def _from_markdown(path: Path) -> str:
    """A Markdown page, without its title, in the form of a source.  The last cell of a table row describes the row."""
    text = path.read_text(encoding="utf-8").partition("\n")[2].strip()
    text = re.sub(r"^\|.*\n\|[-|]+\n", "", text, flags=re.MULTILINE)
    links = re.compile(r"\[([^][]+)\]\(([^#)]+)[^)]*\)")
    text = links.sub(lambda link: f"{link[1]} ({os.path.relpath(path.parent / link[2], ROOT)})", text)
    lines: list[str] = []
    is_example = False
    for line in text.splitlines():
        if line.startswith("```"):
            is_example = not is_example
        elif is_example:
            lines.append(f"    {line}")
        elif line.startswith("#"):
            heading = line.lstrip("# ")
            lines.append(f"## {heading if heading.startswith('[') else heading.upper()}")
        elif line.startswith("|"):
            *term, meaning = line.strip("| ").split(" | ")
            lines.append(f"- {' = '.join(term).replace('`', '')}: {meaning.replace('`', '*')}")
        else:
            lines.append(line.replace("`", "*"))
    return "\n".join(lines)


def _options(parser: argparse.ArgumentParser) -> list[str]:
    lines: list[str] = []
    for action in options_of(parser):
        if action.option_strings:
            value = "" if action.nargs == 0 else f" \\fI{_escape(str(action.metavar or action.dest.upper()))}\\fR"
            term = ", ".join(f"\\fB{_escape(option)}\\fR" for option in action.option_strings) + value
        else:
            term = f"\\fI{_escape(str(action.metavar or action.dest))}\\fR"
        help_text = (action.help or "").replace("%(default)s", str(action.default)).replace("%%", "%")
        lines += [".TP", term, _escape(help_text)]
    return lines


def _body(text: str) -> list[str]:
    lines: list[str] = []
    is_example = False
    for line in text.rstrip().splitlines():
        if is_example and not line.startswith("    ") and line:
            lines.append(".fi")
            is_example = False
        if line.startswith("    "):
            if not is_example:
                lines += [".PP", ".nf"]
                is_example = True
            lines.append(_escape(line[4:]))
        elif line.startswith("- "):
            term, _, rest = line[2:].partition(": ")
            lines += [".TP", f"\\fB{_escape(term)}\\fR", _inline(rest)]
        elif not line:
            lines.append(".PP" if not is_example else "")
        else:
            lines.append(_inline(line.strip()))
    if is_example:
        lines.append(".fi")
    return [line for index, line in enumerate(lines) if not (line == ".PP" and (index == 0 or _is_gap(lines, index)))]


def _is_gap(lines: list[str], index: int) -> bool:
    following = lines[index + 1] if index + 1 < len(lines) else ".PP"
    return following.startswith((".PP", ".TP"))


def _inline(text: str) -> str:
    return re.sub(r"\*([^*\s][^*]*)\*", r"\\fB\1\\fR", _escape(text))


def _bold_first(text: str) -> str:
    first, _, rest = text.partition(" ")
    return f"\\fB{_escape(first)}\\fR {_escape(rest)}".rstrip()


def _escape(text: str) -> str:
    escaped = text.replace("\\", "\\e").replace("-", "\\-")
    return "\\&" + escaped if escaped.startswith((".", "'")) else escaped


if __name__ == "__main__":
    sys.exit(main())
