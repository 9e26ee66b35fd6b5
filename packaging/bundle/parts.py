"""Writes the list of a self-contained tree's parts, and copies their licences into it.

Usage: parts.py DIRECTORY FILE..., with the tree's usr/lib/openmosix, and the files that it has from this machine.
"""

import json
import platform
import re
import shutil
import ssl
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

_GNU_DUAL = "LGPL-3.0-or-later OR GPL-2.0-or-later"
LICENCES = {
    "bzip2": "bzip2-1.0.6",
    "expat": "MIT",
    "gmp": _GNU_DUAL,
    "gnutls28": "LGPL-2.1-or-later",
    "iptables": "GPL-2.0-only",
    "jansson": "MIT",
    "libbsd": "BSD-3-Clause",
    "libffi": "MIT",
    "libidn2": _GNU_DUAL,
    "libmd": "BSD-3-Clause",
    "libmnl": "LGPL-2.1-or-later",
    "libnet": "BSD-2-Clause",
    "libnftnl": "GPL-2.0-or-later",
    "libnl3": "LGPL-2.1-only",
    "libtasn1-6": "LGPL-2.1-or-later",
    "libunistring": _GNU_DUAL,
    "libzstd": "BSD-3-Clause OR GPL-2.0-only",
    "mpdecimal": "BSD-2-Clause",
    "ncurses": "X11",
    "nettle": _GNU_DUAL,
    "nftables": "GPL-2.0-only",
    "openssl": "Apache-2.0",
    "p11-kit": "BSD-3-Clause",
    "protobuf-c": "BSD-2-Clause",
    "sqlite3": "blessing",
    "util-linux": "BSD-3-Clause",
    "xz-utils": "public domain",
    "zlib": "Zlib",
}
"""The main licence of the library in each source package of Debian 12.  Its other files may have others."""
_SOURCES = {
    "libbz2": "bzip2",
    "libcrypto": "openssl",
    "libexpat": "expat",
    "liblzma": "xz-utils",
    "libmpdec": "mpdecimal",
    "libncursesw": "ncurses",
    "libsqlite3": "sqlite3",
    "libssl": "openssl",
    "libtinfow": "ncurses",
    "libz": "zlib",
}
"""The source package of a library that may come with Python, where it has another name."""
_HEAD = """\
The parts of this installation, each with its main licence. The full terms are in licences/, and for Python packages in
venv/lib/*/site-packages/*.dist-info. A part from a distribution has the name and version of its source package.
Debian keeps every version of those, and of criu, at https://snapshot.debian.org/package/NAME/.
A part whose origin is "in PACKAGE" is built into that Python package, and no advisory of Debian covers it.
A part whose origin is "with Python" came with the Python that built this release, whose maker has its source and terms.
Built-in code that states no version has no row: libffi in cffi, llhttp in aiohttp, upb in protobuf, and the Rust
crates in iced-x86 and netifaces2.

"""


class Part(NamedTuple):
    name: str
    version: str
    origin: str
    licence: str


def python_packages(site: Path) -> Iterator[Part]:
    """The packages in this directory.  Their metadata has three places for a licence."""
    for package in metadata.distributions(path=[str(site)]):
        fields = package.metadata
        classes = [one.split(" :: ")[-1] for one in fields.get_all("Classifier", []) if one.startswith("License ::")]
        licence = fields.get("License-Expression") or fields.get("License") or ", ".join(classes)
        yield Part(package.name, package.version, "Python package", licence.partition("\n")[0] or "see its dist-info")


def built_in_parts(site: Path) -> Iterator[Part]:
    """The libraries inside the Python packages: those that their SBOMs list, and those that report a version."""
    from uvloop.loop import libuv_get_version  # type: ignore[attr-defined]
    from zlib_ng.zlib_ng import ZLIBNG_RUNTIME_VERSION

    yield Part("libuv", ".".join(map(str, libuv_get_version().to_bytes(3))), "in uvloop", "MIT")
    yield Part("zlib-ng", ZLIBNG_RUNTIME_VERSION, "in zlib-ng", "Zlib")
    for sbom in site.glob("*.dist-info/sboms/*.json"):
        origin = f"in {sbom.parents[1].name.partition('-')[0]}"
        for one in json.loads(sbom.read_text()).get("components", []):
            stated = " AND ".join(entry["expression"] for entry in one.get("licenses", []) if "expression" in entry)
            yield Part(one["name"], one["version"], origin, stated or LICENCES.get(one["name"], "see its SBOM"))


def _output(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def _package_of(file: Path) -> str | None:
    """The Debian package that has this library, if any.  dpkg knows a library below /lib or below /usr/lib."""
    if not file.is_relative_to("/usr/lib"):
        return None
    return _output("dpkg-query", "--search", f"*/{file.relative_to('/usr')}").partition(": ")[0]


def _part_of_python(library: Path) -> Part:
    """A library that came with Python.  The name of its file has its version, or the first numbers of that."""
    stem, _, version = library.name.partition(".so.")
    name = _SOURCES.get(stem, stem)
    version = ssl.OPENSSL_VERSION.split()[1] if name == "openssl" else version
    return Part(name, version, "with Python", LICENCES.get(name, "see its maker"))


def _system_part(package: str, licences: Path) -> Part:
    fields = _output("dpkg-query", "--show", "--showformat=${Package} ${source:Package} ${source:Version}", package)
    binary, source, version = fields.split()
    shutil.copyfile(f"/usr/share/doc/{binary}/copyright", licences / source)
    system = platform.freedesktop_os_release()
    origin = f"{system['ID'].title()} {system['VERSION_CODENAME']}"
    return Part(source, version, origin, LICENCES.get(source, f"see licences/{source}"))


def _warn_of_updates(packages: set[str]) -> None:
    plan = _output("apt-get", "--simulate", "install", "--only-upgrade", *packages)
    if old := set(re.findall(r"^Inst (\S+)", plan, re.MULTILINE)) & {name.partition(":")[0] for name in packages}:
        print(f"setup: WARNING: outdated parts; first run: apt install {' '.join(sorted(old))}", file=sys.stderr)


def main(library: Path, files: list[str]) -> None:
    licences = library / "licences"
    shutil.copytree("/usr/share/common-licenses", licences / "common-licenses", symlinks=True)
    shutil.copyfile(Path(sysconfig.get_path("stdlib"), "LICENSE.txt"), licences / "python")
    owners = {(real := Path(file).resolve()): _package_of(real) for file in files if "/libpython" not in file}
    packages = set(filter(None, owners.values()))
    _warn_of_updates(packages)
    (site,) = library.glob("venv/lib/*/site-packages")
    criu = _output(library / "criu/bin/criu", "--version").split()[1]
    rows = [
        Part("NAME", "VERSION", "ORIGIN", "LICENCE"),
        Part("criu", criu, "criu.org", "GPL-2.0-only AND LGPL-2.1-only"),
        Part("python", platform.python_version(), "python.org", "Python-2.0"),
        *sorted({_part_of_python(file) for file, package in owners.items() if package is None}),
        *sorted({_system_part(package, licences) for package in packages}),
        *sorted(python_packages(site)),
        *sorted(set(built_in_parts(site))),
    ]
    (library / "PARTS").write_text(_HEAD + "".join("{:20}  {:26}  {:17}  {}\n".format(*row) for row in rows))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
