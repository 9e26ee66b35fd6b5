"""Set-up's choice, download and verification of CRIU, with a small stand-in for its source."""

import hashlib
import subprocess
import tarfile
from pathlib import Path

import pytest

from tests.support.paths import CHECKOUT

SETUP = CHECKOUT / "setup"
MAKEFILE = """\
.PHONY: criu lib
criu:
\tmkdir -p criu && printf '#!/bin/sh\\necho Version: 9.1\\n' >criu/criu
lib:
\tmkdir -p lib/c && touch lib/c/libcriu.so
"""


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    (tmp_path / "Makefile").write_text(MAKEFILE)
    with tarfile.open(tmp_path / "criu.tar.xz", "w:xz") as packed:
        packed.add(tmp_path / "Makefile", "criu-9.1/Makefile")
    return tmp_path / "criu.tar.xz"


def set_up(archive: Path, sources: list[Path], version: str = "") -> subprocess.CompletedProcess[str]:
    """Set up `criu` beside `archive`, which is the one tested release."""
    script = f"""
        . {SETUP}/say.sh; . {SETUP}/packages.sh; . {SETUP}/criu.sh
        CRIU_TESTED="9.1 {hashlib.sha256(archive.read_bytes()).hexdigest()} 0"
        install_build_packages() {{ :; }}
        criu_sources() {{ printf '%s\\n' {" ".join(map(str, sources))}; }}
        set_up_criu {archive.parent}/criu
    """
    environment = {"PATH": "/usr/bin:/bin", "CRIU_VERSION": version}
    return subprocess.run(["sh", "-euc", script], env=environment, capture_output=True, text=True, check=False)


def older_criu(directory: Path) -> Path:
    for name in ("bin", "lib"):
        (directory / name).mkdir(parents=True)
    (directory / "lib/libcriu.so.2").touch()
    binary = directory / "bin/criu"
    binary.write_text("#!/bin/sh\necho Version: 4.1.1\n")
    binary.chmod(0o755)
    return binary


@pytest.mark.needs("xz")
def test_the_first_source_with_the_right_checksum_replaces_another_version(archive: Path, tmp_path: Path) -> None:
    binary = older_criu(tmp_path / "criu")
    done = set_up(archive, [tmp_path / "gone", tmp_path / "Makefile", archive])
    assert done.returncode == 0, done.stderr
    assert "replacing CRIU 4.1.1 by 9.1" in done.stderr
    assert "Makefile: wrong checksum" in done.stderr
    assert subprocess.check_output([binary], text=True) == "Version: 9.1\n"
    again = set_up(archive, [tmp_path / "gone"])
    assert (again.returncode, again.stderr) == (0, "")


def test_without_a_source_it_says_so_and_keeps_the_previous_criu(archive: Path, tmp_path: Path) -> None:
    binary = older_criu(tmp_path / "criu")
    done = set_up(archive, [tmp_path / "Makefile"])
    assert done.returncode == 1
    assert "could not get the source of CRIU 9.1" in done.stderr
    assert "CRIU_SOURCE=FILE" in done.stderr
    assert subprocess.check_output([binary], text=True) == "Version: 4.1.1\n"


def test_an_untested_version_is_refused(archive: Path) -> None:
    done = set_up(archive, [archive], version="9.10")
    assert done.returncode == 1
    assert "CRIU 9.10 is not a tested version" in done.stderr
