"""Keep a pair of virtual machines running, and work with it by hand. See docs/dev/vm-tests.md."""

import argparse
import contextlib
import os
import signal
import sys

from tests.vm.cache import HarnessError
from tests.vm.pair import PAIRS, booted, build, running


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.vm", description=__doc__)
    verbs = parser.add_subparsers(dest="verb", required=True)
    verbs.add_parser("build", help="build a pair's images, boot nothing").add_argument("pair", choices=PAIRS)
    up = verbs.add_parser("up", help="boot a pair and keep it until `down` or an interrupt")
    up.add_argument("pair", choices=PAIRS)
    up.add_argument("--quick", action="store_true", help="build no package: boot the last image and `refresh` it")
    verbs.add_parser("down", help="switch the pair off and forget its disks")
    verbs.add_parser("refresh", help="install the checkout's Python code and units, restart the daemons")
    for verb in ("root", "user"):
        run = verbs.add_parser(verb, help=f"run a bash script as {'the owner' if verb == 'user' else verb}")
        run.add_argument("node", type=int, choices=(1, 2, 3))
        run.add_argument("script")
    return parser


def keep_up(name: str, quick: bool) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with contextlib.suppress(KeyboardInterrupt), booted(name, reuse=quick) as pair:
        # The first login of a user starts `systemd --user`, which is slow. This one keeps it running.
        pair.each(lambda machine: machine.user("true"))
        print(f"vm: {name} is up", flush=True)
        signal.pause()


def main() -> int:
    options = parser().parse_args()
    if options.verb == "build":
        build(options.pair)
        return 0
    if options.verb == "up":
        keep_up(options.pair, options.quick)
        return 0
    if not (pair := running()):
        raise HarnessError("no pair is running for this checkout; `up` starts one")
    with contextlib.ExitStack() as stack:
        stack.callback(pair.disconnect)
        if options.verb == "down":
            os.kill(pair.owner, signal.SIGTERM)
        elif options.verb == "refresh":
            pair.refresh()
        else:
            machine = list(pair)[int(options.node) - 1]
            result = machine.run(options.script, user=machine.owner if options.verb == "user" else "root")
            print(result.output)
            return result.status
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except HarnessError as error:
        sys.exit(f"vm: {error}")
