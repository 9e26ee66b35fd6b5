#!/bin/sh
# setup.sh [GOAL]: installs what this checkout lacks for that goal. A second run finds its stamps and ends at once.
#   node   (the default) system packages, .venv and CRIU; needs root when packages are missing
#   venv   .venv alone
#   lab    as node, with a compiler; fails at once where virtual nodes cannot run
#   tests  as lab, with the programs that the tests run; as venv where virtual nodes cannot run
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/.." && pwd)
cd "$root"

. "$here/say.sh"
. "$here/machine.sh"
. "$here/packages.sh"
. "$here/commands.sh"
. "$here/venv.sh"
. "$here/criu.sh"

goal=${1:-node}
case $goal in
venv) ;;
node) require_kernel ;;
lab | tests)
    if obstacle=$(lab_obstacle) && [ -n "$obstacle" ]; then
        [ "$goal" = tests ] && [ "${OPENMOSIX_CI:-}" != 1 ] || fail "a virtual cluster $obstacle"
        say "some tests will be skipped, because a virtual cluster $obstacle"
        goal=venv
    fi
    ;;
*) fail "unknown goal '$goal'" "use node, venv, lab or tests" ;;
esac

# Two runs at the same time (two terminals, a demo and a test) must not build over each other.
exec 9>"$root/.setup.lock"
if command -v flock >/dev/null; then flock 9; fi

set_up_venv
.venv/bin/python setup/version.py >/dev/null
[ "$goal" != venv ] || exit 0

set_up_packages
set_up_criu "$root/.criu"
[ "$goal" != node ] || exit 0

install_missing "compiling and the virtual network" "/usr/bin/g++=build-essential /usr/sbin/tc:/sbin/tc=iproute2"
[ "$goal" != lab ] || exit 0

sh "$here/test_packages.sh"
sh "$here/desk.sh"
sh "$here/browser.sh"
.venv/bin/python -m tests.support.c_libraries debian-trixie || say "could not fetch a C library; its tests will be skipped"
.venv/bin/python -m tests.support.releases
