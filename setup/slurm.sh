#!/bin/sh
# What tests/slurm needs, if it is missing: Debian's Slurm, and its clients in build/slurm-clients.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
. "$here/say.sh"
. "$here/packages.sh"

[ "$(id -u)" = 0 ] || fail "the virtual nodes are made by root" "run 'make slurm' as root"
services=$(missing_packages "/usr/sbin/munged=munge /usr/sbin/slurmctld=slurmctld /usr/sbin/slurmd=slurmd")
if [ -n "$services" ]; then
    # The daemons are for the virtual nodes. On this machine they start neither now nor at its next boot.
    policy=/usr/sbin/policy-rc.d
    if [ ! -e "$policy" ]; then
        trap 'rm -f "$policy"' EXIT
        trap 'exit 1' HUP INT TERM
        printf '#!/bin/sh\nexit 101\n' >"$policy"
        chmod 755 "$policy"
    fi
    # shellcheck disable=SC2086
    apt_install "the tests with Slurm" $services
    for service in $services; do update-rc.d "$service" disable; done
fi

clients=$here/../build/slurm-clients
wanted=$here/../tests/slurm/requirements.txt
if ! cmp -s "$wanted" "$clients/requirements.txt"; then
    say "installing the clients of Slurm"
    "$here/../.venv/bin/python" -m venv "$clients"
    "$clients/bin/pip" install --quiet --disable-pip-version-check -r "$wanted"
    cp "$wanted" "$clients/requirements.txt"
fi
