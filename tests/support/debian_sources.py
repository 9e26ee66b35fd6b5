"""Source packages from the Debian mirror that the machine's apt uses.  apt's own sources and lists are left alone."""

import os
import subprocess
from pathlib import Path

_LOCK_TIMEOUT_S = 600


class DebianSources:
    """An apt with lists of its own, which are kept in `directory`.  The methods block, and raise CalledProcessError."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._state = directory, directory / "apt"
        self._is_updated = False

    def fetch(self, package: str) -> Path:
        """A directory with the files of the source package.  They are downloaded once."""
        files = self._directory / package
        if not files.exists():
            partial = self._directory / f"{package}.partial"
            partial.mkdir(parents=True, exist_ok=True)
            self._apt_get("source", "--download-only", "--only-source", package, directory=partial)
            partial.rename(files)
        return files

    def install_build_dependencies(self, package: str) -> None:
        """Install on this machine what is missing to build the source package.  Nothing is removed."""
        check = ["dpkg-checkbuilddeps", "-d", self._build_dependencies(package), os.devnull]
        if subprocess.run(check, capture_output=True, check=False).returncode:
            print("installing the build dependencies of", package, flush=True)
            self._apt_get("build-dep", "-y", "--no-install-recommends", "--no-remove", "--only-source", package)

    def _build_dependencies(self, package: str) -> str:
        lines = next(self.fetch(package).glob("*.dsc")).read_text().splitlines()
        return ",".join(line.partition(":")[2] for line in lines if line.startswith("Build-Depends"))

    def _apt_get(self, *arguments: str, directory: Path | None = None) -> None:
        places = {"Etc::SourceList": "mirror.list", "Etc::SourceParts": "parts", "State::Lists": "lists", "Cache": ""}
        apt = ["apt-get", "-qq", "-oAPT::Sandbox::User=root", f"-oDPkg::Lock::Timeout={_LOCK_TIMEOUT_S}"]
        apt += [f"-oDir::{name}={self._state / path}" for name, path in places.items()]
        if not self._is_updated:
            for name in ("parts", "lists/partial"):
                (self._state / name).mkdir(parents=True, exist_ok=True)
            (self._state / "mirror.list").write_text(_source_list())
            subprocess.run([*apt, "update"], check=True)
            self._is_updated = True
        environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        subprocess.run([*apt, *arguments], check=True, cwd=directory, env=environment, stdout=subprocess.DEVNULL)


def _source_list() -> str:
    """Sources come from the release itself.  Build dependencies must match what is installed, security updates too."""
    sources, binaries = _suites("Label: Debian"), _suites("Origin: Debian")
    if not sources:
        raise SystemExit("apt knows no Debian mirror; run `apt-get update` first")
    return "".join([f"deb-src {min(sources, key=len)} main\n", *(f"deb {suite} main\n" for suite in binaries)])


def _suites(field: str) -> list[str]:
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI) $(RELEASE)", field, "Component: main"]
    return sorted(set(subprocess.run(query, check=True, capture_output=True, text=True).stdout.splitlines()))
