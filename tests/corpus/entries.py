"""What the corpus consists of: source packages of Debian 12, and batches that are no builds."""

from dataclasses import dataclass
from pathlib import Path

JOBS = 6
"""Jobs at a time: two for each node's processor."""
_BUILD = f"HARNESS_OPTIONS=j{JOBS} NODE_PATH=/usr/share/nodejs dpkg-buildpackage --build=binary --no-sign -j{JOBS}"
"""The variables make Perl's tests run in parallel, and let a Node that is not Debian's find Debian's modules."""
_BUILD_PACKAGES = ("build-essential", "fakeroot")
_BUILD_STATE = ("dpkg", "ghc", "ocaml")
_BATCHES = Path(__file__).with_name("batches")


@dataclass(frozen=True)
class Entry:
    """A bash script that starts in a directory with its inputs, and leaves its results in `out/`.

    The inputs are the files of the source packages in `sources`.  `packages` must be installed, besides their build
    dependencies.  `state` names the directories of /var/lib that its programs read: a virtual node starts with none.
    """

    name: str
    covers: str
    script: str
    packages: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()
    state: tuple[str, ...] = ()


def _package(name: str, covers: str, *, linker: str | None = None) -> Entry:
    """`dpkg-buildpackage` runs the package's tests too, and fails if they do."""
    covers, flags = (f"{covers}, {linker}", f"DEB_LDFLAGS_APPEND=-fuse-ld={linker}") if linker else (covers, "")
    script = f"dpkg-source --extract ./*.dsc tree; (cd tree; {flags} {_BUILD}); mv ./*.deb out"
    linkers = () if linker in (None, "gold") else (linker,)  # gold comes with binutils
    return Entry(name, covers, script, (*_BUILD_PACKAGES, *linkers), (name,), _BUILD_STATE)


def _side_by_side(name: str, *sources: str) -> Entry:
    """Builds that have no parallel work of their own.  Together they crowd home, and give the balancer a reason."""
    each = f'dpkg-source --extract "$0"_*.dsc "$0" && cd "$0" && {_BUILD}'
    script = f"echo {' '.join(sources)} | xargs -P{JOBS} -n1 sh -c '{each}'; mv ./*.deb out"
    return Entry(name, f"{len(sources)} packages at once", script, _BUILD_PACKAGES, sources, _BUILD_STATE)


def _batch(name: str, covers: str, *packages: str, state: tuple[str, ...] = ()) -> Entry:
    return Entry(name, covers, (_BATCHES / f"{name}.sh").read_text(), packages, state=state)


ENTRIES = (
    _package("hello", "C, autotools"),
    _package("libmd", "C, autotools"),
    _package("libogg", "C, autotools", linker="lld"),
    _package("popt", "C, autotools"),
    _package("ed", "C, make", linker="gold"),
    _package("http-parser", "C, make"),
    _package("libdeflate", "C, make"),
    _package("lzlib", "C, make"),
    _package("xxhash", "C, make"),
    _package("cjson", "C, CMake", linker="gold"),
    _package("tllist", "C, meson", linker="mold"),
    _package("lzip", "C++, make", linker="mold"),
    _package("tinyxml2", "C++, CMake"),
    _package("minpack", "Fortran, autotools"),
    _package("golang-github-google-uuid", "Go"),
    _package("golang-github-pkg-errors", "Go"),
    _package("rust-fnv", "Rust, cargo"),
    _package("junit", "Java"),
    _package("libjcip-annotations-java", "Java, ant"),
    _package("python-crcmod", "Python, C"),
    _package("python-iniconfig", "Python, pytest"),
    _package("python-toml", "Python"),
    _package("libjson-xs-perl", "Perl, C"),
    _package("libtext-csv-xs-perl", "Perl, C"),
    _package("libtry-tiny-perl", "Perl"),
    _package("ruby-levenshtein", "Ruby, C"),
    _package("cppo", "OCaml, dune"),
    _package("camlzip", "OCaml, C, make"),
    _package("node-rc", "Node"),
    _package("node-oauth-sign", "Node"),
    _package("haskell-split", "Haskell, Cabal"),
    _package("lua-lpeg", "Lua, C, libtool"),
    _package("tcl-signal", "Tcl, C"),
    _package("php-doctrine-lexer", "PHP, PHPUnit"),
    _package("r-cran-bitops", "R, C"),
    _package("csstidy", "C++, SCons"),
    _package("serf", "C, SCons, a TLS server on loopback"),
    _package("libblocksruntime", "C, clang"),
    _package("runawk", "AWK, C, bmake"),
    _package("libhttp-daemon-perl", "Perl, a server on loopback"),
    _package("libanyevent-fork-perl", "Perl, C, forked workers"),
    _package("libcoro-perl", "Perl, C, coroutines"),
    _package("libdbd-sqlite3-perl", "Perl, C, SQLite"),
    _package("libio-aio-perl", "Perl, C, autoconf, threads"),
    _package("libipc-system-simple-perl", "Perl, children"),
    _package("libpath-tiny-perl", "Perl, files"),
    _package("libproc-daemon-perl", "Perl, daemons"),
    _package("libsys-mmap-perl", "Perl, C, mapped files"),
    _package("libtest-tcp-perl", "Perl, servers on loopback"),
    _package("python-atomicwrites", "Python, Sphinx"),
    _side_by_side("together", "junit", "python-iniconfig", "libtry-tiny-perl", "ruby-levenshtein", "cppo", "node-rc"),
    _batch("xargs", "xargs over Python and Perl scripts", "python3", "perl"),
    _batch("parallel", "GNU parallel over shell scripts", "parallel", "xz-utils"),
    _batch("pytest", "pytest -n", "python3-pytest-xdist"),
    _batch("ffmpeg", "ffmpeg with threads", "ffmpeg"),
    _batch("blender", "frames of an animation", "blender"),
    _batch("latex", "latexmk with BibTeX", "latexmk", "texlive-latex-base", state=("texmf",)),
    _batch("ocrmypdf", "text recognition in scans", "ocrmypdf", state=("ghostscript",)),
    _batch("ngspice", "a sweep of a circuit", "ngspice"),
    _batch("optuna", "searches that share a database", "python3-optuna"),
    _batch("imagemagick", "pictures, changed in place", "imagemagick", "fonts-urw-base35"),
    _batch("pandoc", "make over documents", "pandoc", "make"),
    _batch("samtools", "alignment of reads", "bwa", "samtools"),
    _batch("libreoffice", "conversion of spreadsheets", "libreoffice-calc", state=("libreoffice",)),
    _batch("sox", "pipelines of sound", "sox", "lame"),
)
