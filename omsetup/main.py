"""The command `omsetup`: runs the part of `make setup` that an installation by pip lacks."""

import argparse
import os
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

from migrated.criu.locate import own_directory
from omprotocol.errors import EXIT_FAILED, EXIT_OK, EXIT_REFUSED

_SCRIPT = """
umask 022
. "$1/say.sh"; . "$1/machine.sh"; . "$1/packages.sh"; . "$1/criu.sh"; . "$1/commands.sh"
require_kernel
isolate_commands "$3"
set_up_packages
set_up_criu "$2"
say "this node has all it needs; a daemon that is already running must be restarted"
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; returns its exit status."""
    options = _parser().parse_args(arguments)
    if os.geteuid() != 0:
        print("omsetup: only root can install system packages and CRIU; nothing was done", file=sys.stderr)
        return EXIT_REFUSED
    if missing := [f"os.{name}" for name in ("pidfd_open", "memfd_create") if not hasattr(os, name)]:
        print(
            f"omsetup: {sys.executable} was built without {' and '.join(missing)}, which migration needs; "
            "install openMosix with the distribution's Python instead",
            file=sys.stderr,
        )
        return EXIT_FAILED
    given = {"CRIU_VERSION": options.criu_version, "CRIU_SOURCE": options.criu_source}
    directories = Path(__file__).parent, own_directory(), sysconfig.get_path("scripts")
    done = subprocess.run(
        ["/bin/sh", "-euc", _SCRIPT, "omsetup", *directories],
        env=os.environ | {name: value for name, value in given.items() if value is not None},
        check=False,
    )
    return EXIT_OK if done.returncode == 0 else EXIT_FAILED


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="omsetup",
        description="Install the system packages that openMosix needs, and build CRIU for this installation.",
        allow_abbrev=False,
    )
    parser.add_argument(
        "--criu-version",
        metavar="VERSION",
        help="a tested version (default: the newest), or 'system' for the distribution's CRIU",
    )
    parser.add_argument(
        "--criu-source", metavar="FILE", help="file or URL of CRIU's source archive, instead of a download from Debian"
    )
    return parser


if __name__ == "__main__":
    sys.exit(main())
