"""The programs, what they are given to do, and which of their results must be the same.

Each works for some seconds and is deterministic; `sources` are files of its directory, `before` a shell command its
user runs there first.  What it prints counts as a result, except for what matches `varies` (times, speeds).
"""

from pathlib import Path

import msgspec

SOURCES = Path(__file__).parent / "sources"


class Program(msgspec.Struct, frozen=True):
    """One program at work.  `results`: files it leaves, compared byte by byte."""

    name: str
    packages: tuple[str, ...]
    does: str
    command: str
    sources: tuple[str, ...] = ()
    before: str = ""
    results: tuple[str, ...] = ()
    varies: str = ""


_VIDEO = "testsrc2=size=640x360:rate=25:duration=24"
_BIT_EXACT = "-fflags +bitexact -flags:v +bitexact"

PROGRAMS = (
    Program("bash", ("bash",), "arithmetic, strings, commands in `$( )`", "bash work.sh", ("work.sh",)),
    Program(
        "make",
        ("make", "gcc", "libc6-dev"),
        "`make -j2` compiles and links 16 files",
        "make -s -j2",
        ("Makefile", "part.c.in"),
        "sh -c 'for n in $(seq 16); do sed s/NUMBER/$n/g part.c.in > part$n.c; done'",
        ("program", "said"),
    ),
    Program(
        "gcc",
        ("gcc",),
        "compiles one large file",
        "gcc -O2 -S -o large.s large.c",
        ("large.py",),
        "/usr/bin/python3 large.py",
        ("large.s",),
    ),
    Program(
        "python3",
        ("python3",),
        "threads, sqlite, subprocesses",
        "/usr/bin/python3 work.py",
        ("work.py",),
        results=("work.db",),
    ),
    Program(
        "numpy",
        ("python3-numpy",),
        "linear algebra with its own threads",
        "/usr/bin/python3 matrices.py",
        ("matrices.py",),
    ),
    Program("git", ("git",), "commits, clones, packs, merges", "sh history.sh", ("history.sh",)),
    Program("perl", ("perl",), "regular expressions, hashes, sorting", "perl work.pl", ("work.pl",)),
    Program("node", ("nodejs",), "timers, promises, a worker thread", "node work.js", ("work.js",)),
    Program(
        "java", ("default-jdk-headless",), "threads, garbage collection, JIT code", "java Work.java", ("Work.java",)
    ),
    Program(
        "xz",
        ("xz-utils",),
        "compresses 24 MB with two threads",
        "xz -T2 --block-size=4MiB -6 -k -f numbers",
        (),
        "seq 3400000 > numbers",
        ("numbers.xz",),
    ),
    Program(
        "sqlite3", ("sqlite3",), "a join and an index on disk", "sqlite3 -init work.sql file.db .exit", ("work.sql",)
    ),
    Program(
        "ffmpeg",
        ("ffmpeg",),
        "encodes 24 s of video with x264",
        f"ffmpeg -nostdin -v error -f lavfi -i {_VIDEO} -c:v libx264 -threads 2 {_BIT_EXACT} -y film.mkv",
        results=("film.mkv",),
    ),
    Program(
        "povray",
        ("povray",),
        "renders a picture with two threads",
        "povray +Iscene.pov +Opicture.bmp +FB +W320 +H240 +A0.05 -D +WT2 -GA",
        ("scene.pov",),
        results=("picture.bmp",),
        varies=r".*",
    ),
    Program(
        "stockfish",
        ("stockfish",),
        "analyses fifty positions",
        "/usr/games/stockfish bench 16 1 13",
        # The first kind of line appears only once a search has taken three seconds.
        varies=r"info depth .*(currmove|bound) .*\n|(time|nps|hashfull) \d+|(Total time|Nodes/second).*",
    ),
    Program(
        "gromacs",
        ("gromacs", "gromacs-data"),
        "`mdrun`: 2 ps of a box of water, two threads",
        "gmx mdrun -reprod -ntmpi 1 -ntomp 2 -pin off -deffnm run",
        ("run.mdp", "water.top"),
        "gmx -quiet solvate -nice 0 -cs spc216.gro -box 2.4 2.4 2.4 -o water.gro -p water.top"
        " && gmx -quiet grompp -nice 0 -f run.mdp -c water.gro -p water.top -o run.tpr -maxwarn 5",
        ("run.gro",),
        varies=r".*",
    ),
    Program("octave", ("octave",), "eigenvalues and a differential equation", "octave-cli -qf work.m", ("work.m",)),
    Program("go", ("golang-go",), "goroutines, timers, garbage collection", "./work", ("work.go",), "go build work.go"),
    Program("R", ("r-base-core",), "regressions on resampled data", "Rscript work.R", ("work.R",)),
)
