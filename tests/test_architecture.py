"""Enforces the structure of the code base: packages, purity, names.

Import directions between packages are contracts in .importlinter; this file checks what those cannot express.
"""

import ast
import functools
import importlib
import inspect
import re
import subprocess
import sys
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

from omprotocol.known_programs import UNKNOWN, profile_of

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = ("omprotocol", "omdiscd", "balancer", "migrated", "moscmd", "openmosixview", "omlab", "omsetup")
VAGUE_NAMES = {"utils", "util", "helpers", "helper", "common", "manager", "misc"}
IMPURE = {"asyncio", "socket", "os", "time", "random", "subprocess", "threading", "select", "signal", "ssl"}
PROC_PARSERS = {
    "migrated.linux.procfs": ("stat", "status", "fdinfo/", "mountinfo", "mounts", "cgroup"),
    "migrated.linux.cgroup_limits": ("meminfo",),
    "migrated.probe.maps": ("maps", "smaps", "smaps_rollup", "timers"),
    "migrated.probe.status": ("syscall", "limits", "children", "schedstat", "auxv", "locks"),
    "migrated.probe.timed_waits": ("sched",),
}
"""The one module that may read each of these files of /proc."""
NAMING_PROGRAMS = {
    "omprotocol.known_programs": "the table",
    "balancer.simulate.batches": "names its scenarios after the commands that they imitate",
    "omdiscd.core.job_files": "labels a job in the timeline by the suffix of its source file",
}
"""The modules of the daemon and its libraries that may name a program, and why."""
ALSO_WORDS = {"as", "find", "go", "make", "timeout", "node", "login", "screen", "sh", "cc", "ld", "mono", "su"}
"""Programs whose names occur in the code with another meaning."""
FILE_READERS = {"open", "Path", "read_proc", "read_text", "read_own_text", "read_of_threads"}


def module_files() -> list[Path]:
    return sorted(path for room in PACKAGES for path in (ROOT / room).rglob("*.py"))


def python_files() -> list[Path]:
    extra = [p for top in ("tests", "bench", "setup") for p in (ROOT / top).rglob("*.py")]
    return module_files() + sorted(extra)


def module_name(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def is_pure(module: str) -> bool:
    parts = module.split(".")
    return parts[0] == "balancer" or "core" in parts[1:] or parts[:2] == ["omdiscd", "wire"]


def is_type_checking(node: ast.stmt) -> bool:
    return isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test)


@functools.cache
def imports(module: str) -> frozenset[str]:
    """Absolute names a module imports when it runs; imports for type checkers only do not count."""
    base = ROOT.joinpath(*module.split("."))
    path = base.with_suffix(".py") if base.with_suffix(".py").exists() else base / "__init__.py"
    if not path.exists():
        return frozenset()
    found: set[str] = set()
    pending: list[ast.AST] = [ast.parse(path.read_text())]
    while pending:
        node = pending.pop()
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            origin = node.module or ""
            if node.level:
                package = module.split(".") if path.name == "__init__.py" else module.split(".")[:-1]
                package = package[: len(package) - (node.level - 1)]
                origin = ".".join([*package, *([origin] if origin else [])])
            found.add(origin)
            found.update(f"{origin}.{alias.name}" for alias in node.names)
        pending += [child for child in ast.iter_child_nodes(node) if not is_type_checking_node(child)]
    return frozenset(found)


def is_type_checking_node(node: ast.AST) -> bool:
    return isinstance(node, ast.stmt) and is_type_checking(node)


def impurities(module: str) -> list[str]:
    """Import chains from a module to an impure import, through our own modules."""
    found, seen, pending = [], {module}, [(module, module)]
    while pending:
        current, way = pending.pop()
        for name in imports(current):
            if name.split(".")[0] in IMPURE:
                found.append(f"{way} -> {name}")
            elif name.split(".")[0] in PACKAGES and name not in seen:
                seen.add(name)
                pending.append((name, f"{way} -> {name}"))
    return sorted(found)


def test_names_say_what_is_inside() -> None:
    assert [str(path) for path in python_files() if path.stem in VAGUE_NAMES] == []


def test_every_module_has_a_docstring() -> None:
    silent = [
        module_name(path)
        for path in module_files()
        if path.read_text().strip() and not ast.get_docstring(ast.parse(path.read_text()))
    ]
    assert silent == []


def test_pure_packages_are_pure() -> None:
    assert [way for path in module_files() if is_pure(module_name(path)) for way in impurities(module_name(path))] == []


@pytest.mark.parametrize("source", ["import os", "from os import path", "def f():\n    import socket"])
def test_an_impure_import_would_be_seen(source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "balancer").mkdir()
    (tmp_path / "balancer/bad.py").write_text(source)
    monkeypatch.setitem(globals(), "ROOT", tmp_path)
    imports.cache_clear()
    try:
        assert impurities("balancer.bad")
    finally:
        imports.cache_clear()


def test_no_module_imports_itself_through_others() -> None:
    """Imports for type checkers count too.  So every module can be the first one that a program imports."""
    graph = grimp.build_graph(*PACKAGES, cache_dir=None)
    TopologicalSorter({name: graph.find_modules_directly_imported_by(name) for name in graph.modules}).prepare()


def test_every_module_can_be_imported() -> None:
    names = [module_name(path) for path in module_files() if path.stem != "__main__"]
    start_up = "import sys; sys.path.append('moscmd/wide_tools/python')"  # these import each other by top-level names
    subprocess.run([sys.executable, "-c", f"{start_up}; import {', '.join(names)}"], cwd=ROOT, timeout=100, check=True)


def type_definitions(source: str) -> dict[str, str]:
    """The public types of a module: "class", or the text of an alias.  `Old = New` only keeps a released name."""
    found = {}
    for node in ast.parse(source).body:
        if isinstance(node, ast.ClassDef):
            found[node.name] = "class"
        elif isinstance(node, ast.Assign | ast.AnnAssign) and isinstance(node.value, ast.Subscript | ast.BinOp):
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            found[ast.unparse(target)] = ast.unparse(node.value).replace("msgspec.", "")
    return {name: text for name, text in found.items() if re.fullmatch(r"[A-Z]\w*[a-z]\w*", name)}


def ambiguous_names(sources: dict[str, str]) -> dict[str, list[str]]:
    """The names of more than one type, with their modules."""
    meanings: dict[str, dict[str, str]] = {}
    for module, source in sources.items():
        for name, text in type_definitions(source).items():
            meanings.setdefault(name, {})[module] = module if text == "class" else text
    return {name: sorted(places) for name, places in meanings.items() if len(set(places.values())) > 1}


def test_one_name_means_one_type() -> None:
    paths = [path for path in module_files() if not path.stem.endswith("_pb2")]
    assert ambiguous_names({module_name(path): path.read_text() for path in paths}) == {}


@pytest.mark.parametrize(
    ("first", "second", "is_ambiguous"),
    [
        ("class Job: ...", "class Job: ...", True),
        ("class Job: ...", "Job = int | str", True),
        ("Job = list[int]", "Job = list[str]", True),
        ("Job = list[int]", "Job = list[int]", False),
        ("class _Job: ...", "class _Job: ...", False),
    ],
)
def test_a_second_type_of_one_name_would_be_seen(first: str, second: str, is_ambiguous: bool) -> None:
    assert bool(ambiguous_names({"one": first, "other": second})) is is_ambiguous


def migrated_sources() -> dict[str, str]:
    return {module_name(path): path.read_text() for path in (ROOT / "migrated").rglob("*.py")}


def proc_files_named(tree: ast.AST) -> set[str]:
    """Last components of the paths in the code: of literals with a slash, and of bare names that are opened."""
    paths: list[ast.expr] = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in FILE_READERS:
            paths += node.args
        elif isinstance(node, ast.BinOp) and isinstance(node.op, ast.Div):
            paths.append(node.right)
        elif isinstance(node, ast.Constant) and "/" in str(node.value):
            paths.append(node)
    texts = [node.value for node in paths if isinstance(node, ast.Constant) and isinstance(node.value, str)]
    words = [text for text in texts if " " not in text and not text.startswith("/sys/") and text != "/proc/stat"]
    return {match[0] for word in words if (match := re.search(r"fdinfo/|\w+$", word))}


def test_libc_is_loaded_and_declared_in_one_place() -> None:
    """libcriu.py loads another library."""
    pattern = re.compile(r"\b(CDLL|PyDLL)\(|\b(cdll|pydll|pythonapi)\b|\.(argtypes|restype)\b")
    found = {module for module, source in migrated_sources().items() if pattern.search(source)}
    assert found - {"migrated.criu.libcriu"} == {"migrated.linux.libc"}


def test_each_file_of_proc_is_parsed_in_one_place() -> None:
    owners = {file: module for module, files in PROC_PARSERS.items() for file in files}
    mention = re.compile(rf"""["'/]({"|".join(owners)})["'{{\d]""")  # parsing every module would take seconds
    sources = {module: source for module, source in migrated_sources().items() if mention.search(source)}
    del sources["migrated.jail.served_paths"]  # it names files, and reads none
    named = [(module, file) for module, source in sources.items() for file in proc_files_named(ast.parse(source))]
    assert ("migrated.linux.procfs", "fdinfo/") in named
    assert [(module, file) for module, file in named if owners.get(file, module) != module] == []


@pytest.mark.parametrize(
    ("source", "file"),
    [
        ('path = f"/proc/{pid}/task/{tid}/status"', "status"),
        ('read_text(pid, "maps")', "maps"),
        ('base / "stat"', "stat"),
        ('open(f"/proc/self/fdinfo/{fd}")', "fdinfo/"),
    ],
)
def test_a_second_parser_would_be_seen(source: str, file: str) -> None:
    assert file in proc_files_named(ast.parse(source))


@functools.cache
def is_of_a_program(word: str) -> bool:
    return word in ("gcno", "gcda", "gcm", "afdo") or (word not in ALSO_WORDS and profile_of(f"bin/{word}") != UNKNOWN)


def programs_named(source: str) -> set[str]:
    """The known programs, and the suffixes of their files, in identifiers and in literals that are no prose."""

    def named_in(text: str) -> set[str]:
        return set(filter(is_of_a_program, set(re.findall(r"[a-z\d+]+", text.lower()))))

    texts = []
    for node in ast.walk(ast.parse(source)) if named_in(source) else ():  # parsing every module would take seconds
        if isinstance(node, ast.Constant):
            texts.append(str(node.value))
        else:
            texts += [str(getattr(node, field, "")) for field in ("id", "attr", "name", "arg")]
    return named_in(" ".join(text for text in texts if " " not in text))


def test_only_the_table_names_programs() -> None:
    """A mechanism asks for a program's profile."""
    rooms = ("omprotocol", "omdiscd", "balancer", "migrated")
    paths = {module_name(path): path for room in rooms for path in (ROOT / room).rglob("*.py")}
    found = {module: names for module, path in paths.items() if (names := programs_named(path.read_text()))}
    assert {module: names for module, names in found.items() if module not in NAMING_PROGRAMS} == {}
    assert set(found) == set(NAMING_PROGRAMS)


@pytest.mark.parametrize(
    "source",
    ['name == "cc1plus"', 'exe.endswith("/bin/javac")', "def is_gcc(): ...", 're.compile(rb"cc1|gzip")', 'A = ".gcno"'],
)
def test_a_program_outside_the_table_would_be_seen(source: str) -> None:
    assert programs_named(source)


def state_changes(source: str) -> list[str]:
    """The statements that give a record a commit state, other than at its creation."""
    assignments = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Assign))
    return [
        ast.unparse(node)
        for node in assignments
        for target in (part for whole in node.targets for part in ast.walk(whole))
        if isinstance(target, ast.Attribute) and target.attr == "state" and isinstance(target.ctx, ast.Store)
        if re.search(r"record\.state|\bState\.|\badvance\(", ast.unparse(node))
    ]


def test_the_commit_state_changes_only_through_its_table() -> None:
    sources = {module: source for module, source in migrated_sources().items() if re.search(r"\.state\b.*=", source)}
    found = {module: lines for module, source in sources.items() if (lines := state_changes(source))}
    assert found == {"migrated.home.journal": ["self.state = advance(self.state, wanted)"]}


@pytest.mark.parametrize(
    "source", ["home.record.state = wanted", "old, record.state = record.state, new", "one.state = State.AWAY"]
)
def test_a_step_past_the_table_would_be_seen(source: str) -> None:
    assert state_changes(source)


def test_the_placer_overrides_no_private_method() -> None:
    """A change in the base class could switch such an override off, and nothing would show it."""
    overridden = []
    for module in filter(lambda name: name.startswith("migrated.placer."), migrated_sources()):
        for kind in vars(importlib.import_module(module)).values():
            if isinstance(kind, type) and kind.__module__ == module:
                private = (
                    name
                    for name, one in vars(kind).items()
                    if re.fullmatch("_[a-z].*[^_]", name) and inspect.isfunction(one)
                )
                overridden += [f"{kind.__name__}.{name}" for name in private if hasattr(super(kind, kind), name)]
    assert overridden == []


def test_import_contracts_hold() -> None:
    command = Path(sys.executable).with_name("lint-imports")
    answer = subprocess.run([command, "--no-cache"], cwd=ROOT, capture_output=True, text=True, timeout=100, check=False)
    assert answer.returncode == 0, answer.stdout
