"""The twenty commands of the scorecard, as a user would type them on one machine. Their programs are in programs/."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from bench import projects
from bench.rig import shell
from omlab.node import Node
from tests.support.toolsets import COMPILERS, JULIA, NODE, PYTHON, PYTORCH, R, Toolset

LABELS = {
    "pool": "multiprocessing.Pool",
    "notebook": "pool in a notebook",
    "scikit-learn": "scikit-learn grid search",
    "polars": "pool of Polars queries",
    "pandas": "pool of pandas queries",
    "duckdb": "pool of DuckDB queries",
    "dask": "dask LocalCluster",
    "numba": "pool of Numba tasks",
    "pytorch": "two PyTorch trainings",
    "pytest": "pytest -n auto",
    "node": "batch of Node.js scripts",
    "julia": "Julia pmap",
    "future": "R future",
    "libreoffice": "batch of LibreOffice runs",
    "c++": "make, C++",
    "ccache": "make, ccache and Clang",
    "cargo": "cargo build",
    "go": "go build",
}
"""What the chart calls an entry whose name does not say what runs."""
_TABLES = "python make_tables.py"
_JEST_SUITE = """\
mkdir suite; cp spin.js suite; echo '{"jest": {"roots": ["suite"]}}' >package.json
for n in $(seq $TASKS); do
    echo "test('spin', () => expect(require('./spin').spin($n)).toMatchSnapshot())" >suite/$n.test.js
done"""
_DOCUMENTS = """\
for n in $(seq $TASKS); do
    mkdir -p in$((n % 4)); seq -f "Paragraph %g of document $n." 3000 >in$((n % 4))/$n.txt
done; ls -d in? >folders"""
_CONVERT = "soffice -env:UserInstallation=file://$PWD/profile-$0 --headless --convert-to pdf --outdir pdf $0/*"
_CXX_MAKEFILE = f"""\
CXXFLAGS = {projects.CXX_FLAGS}
all: $(patsubst %.cc,%.o,$(wildcard src/*.cc))"""
_GO_IMPORTS = ("fmt", "encoding/json", "text/template", "go/types", "net/http")


@dataclass(frozen=True)
class Entry:
    """A command, which runs in the user's home directory.

    `install` and the shell command `prepare` make its inputs. The shell command `result` prints what must be equal in
    all runs, and finds the command's standard output in the file `output`. `debian` names packages for all nodes.
    """

    name: str
    tools: Toolset | None
    command: str
    result: str = "cat output"
    prepare: str = ""
    install: Callable[[Node], None] | None = None
    debian: tuple[str, ...] = ()


def entries(tasks: int) -> list[Entry]:
    """All entries, with about `tasks` seconds of work each. Commands find that number in the variable TASKS."""
    return [
        Entry("pool", PYTHON, "python default_pool.py"),
        Entry("notebook", PYTHON, "jupyter execute forked_pool.ipynb", "cat result"),
        Entry("scikit-learn", PYTHON, "python grid_search.py"),
        Entry("polars", PYTHON, "python polars_pool.py", prepare=_TABLES),
        Entry("pandas", PYTHON, "python pandas_pool.py", prepare=_TABLES),
        Entry("duckdb", PYTHON, "python duckdb_pool.py", prepare=_TABLES),
        Entry("dask", PYTHON, "python local_cluster.py"),
        Entry("numba", PYTHON, "python numba_pool.py"),
        Entry("pytorch", PYTORCH, "xargs -a seeds -n1 -P2 python train.py", "sort output", "seq 2 >seeds"),
        Entry("pytest", PYTHON, "pytest -n auto -rA suite.py", "grep ^PASSED output | sort"),
        Entry("jest", NODE, "jest", "cat suite/__snapshots__/*", _JEST_SUITE),
        Entry("node", NODE, "xargs -a seeds -n1 -P4 node spin.js", "sort output", "seq $TASKS >seeds"),
        Entry("julia", JULIA, "julia -p 2 pmap.jl"),
        Entry("future", R, "Rscript future.R"),
        Entry("snakemake", PYTHON, "snakemake --cores all", "cat result"),
        Entry(
            "libreoffice",
            None,
            f"xargs -a folders -n1 -P4 sh -c '{_CONVERT}'",
            "sed -E '/CreationDate|DocChecksum|[0-9A-F]{32}>/d' pdf/*",  # without what depends on the time
            _DOCUMENTS,
            debian=("libreoffice-writer-nogui",),
        ),
        Entry(
            "c++",
            COMPILERS,
            "make -C cxx -j4",
            "cat cxx/src/*.o",
            f"echo '{_CXX_MAKEFILE}' >cxx/Makefile",
            partial(projects.install_cxx, units=math.ceil(tasks * 0.7)),
        ),
        Entry(
            "ccache",
            COMPILERS,
            "make -C lua -j4 CC='ccache clang'",
            "cat lua/*/*.o",
            install=partial(projects.install_lua, copies=math.ceil(tasks / 10)),
        ),
        Entry(
            "cargo",
            COMPILERS,
            "cargo build --release --offline --manifest-path crates/Cargo.toml",
            "cat crates/target/release/*.rlib",
            install=partial(projects.install_crates, count=math.ceil(tasks * 0.4)),
        ),
        Entry(
            "go", COMPILERS, "go build -p 4 main.go", "cat main", install=partial(_install_go, imports=1 + tasks // 9)
        ),
    ]


def _install_go(node: Node, imports: int) -> None:
    """`main.go`: a program whose first build compiles a part of the standard library."""
    lines = ["package main", *(f'import _ "{name}"' for name in _GO_IMPORTS[:imports]), "func main() {}"]
    shell(node, "cat >main.go", "\n".join(lines).encode())
