"""What the corpus consists of: source packages of Debian 12, and batches that are no builds."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

JOBS = 6
"""Jobs at a time: two for each node's processor."""
_BATCHES = Path(__file__).with_name("batches")


@dataclass(frozen=True)
class Entry:
    """A bash script that starts in a directory with its inputs, and leaves its results in `out/`.

    `source` names the source package whose files are the inputs.  `packages` must be installed, besides its build
    dependencies.
    """

    name: str
    covers: str
    script: str
    packages: tuple[str, ...] = ()
    source: str | None = None


def _package(name: str, covers: str, *, linker: str | None = None, variables: str = "") -> Entry:
    """`dpkg-buildpackage` runs the package's tests too, and fails if they do."""
    if linker:
        covers, variables = f"{covers}, {linker}", f"{variables} DEB_LDFLAGS_APPEND=-fuse-ld={linker}"
    build = f"{variables} dpkg-buildpackage --build=binary --no-sign --jobs={JOBS}"
    script = f"dpkg-source --extract ./*.dsc tree; (cd tree; {build}); mv ./*.deb out"
    linkers = () if linker in (None, "gold") else (linker,)  # gold comes with binutils
    return Entry(name, covers, script, ("build-essential", "fakeroot", *linkers), source=name)


def _batch(name: str, covers: str, *packages: str) -> Entry:
    return Entry(name, covers, (_BATCHES / f"{name}.sh").read_text(), packages)


_NODE_MODULES = "NODE_PATH=/usr/share/nodejs"  # for a Node that is not Debian's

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
    _package("node-rc", "Node", variables=_NODE_MODULES),
    _package("node-oauth-sign", "Node", variables=_NODE_MODULES),
    _batch("xargs", "xargs over Python and Perl scripts", "python3", "perl"),
    _batch("parallel", "GNU parallel over shell scripts", "parallel", "xz-utils"),
    _batch("pytest", "pytest -n", "python3-pytest-xdist"),
    _batch("ffmpeg", "ffmpeg with threads", "ffmpeg"),
)
