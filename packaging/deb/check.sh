#!/bin/sh
# Installs, upgrades, restarts, removes and purges the package in virtual nodes of its own (root).
# Usage: check.sh PACKAGE.deb [OLDER.deb]. The upgrade starts from the older package, else from the same one.
# The nodes share /usr with this machine, so each gets a layer over it that goes with the node.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
package=$1
older=${2:-$1}
omlab() { "$here/../../.venv/bin/omlab" --name "deb-$$" "$@"; }
on() {
    node=$1
    shift
    omlab exec "$node" env PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive RUNLEVEL=2 sh -euc "$*"
}
fail() {
    echo "FAILED: $1"
    exit 1
}
soon() { on "$1" "for _ in \$(seq 300); do if $2; then exit 0; fi; sleep 0.2; done; exit 1"; }
meet() { for n in 1 2; do soon $n '[ "$(showmap | grep -c ^0x)" = 2 ]' || fail "the nodes do not meet"; done; }

omlab up 2 --no-daemon
trap 'omlab down' EXIT
for node in 1 2; do
    tar -C /var/lib -c dpkg | on $node tar -C /var/lib -x
    on $node 'cat >/tmp/older.deb' <"$older"
    on $node 'cat >/tmp/package.deb' <"$package"
    on $node 'mkdir -p /tmp/over/upper /tmp/over/work /var/cache/debconf
        mount -t overlay -o lowerdir=/usr,upperdir=/tmp/over/upper,workdir=/tmp/over/work overlay /usr
        rm -f /usr/sbin/policy-rc.d /etc/init.d/omdiscd /etc/init.d/openmosix
        echo AUTODISCIF=eth1 >/etc/openmosix/openmosix.config
        dpkg -i /tmp/older.deb'
    on $node mosctl stay || fail "the daemon does not run after the installation"
done
meet

# A job with children that are forked away: it needs CRIU on both nodes to come home.
job=$(omlab exec -u om 1 sh -c 'setsid sh -c "while sleep 1; do echo >>/tmp/ticks; done" >/dev/null 2>&1 </dev/null & echo $!')
on 1 migrate "$job" 2
for node in 1 2; do
    before=$(on $node cat /run/openmosix/omdiscd.pid)
    on $node dpkg -i /tmp/package.deb
    [ "$(on $node cat /run/openmosix/omdiscd.pid)" != "$before" ] || fail "the upgrade did not restart the daemon"
    meet
    on $node 'mosctl status | grep -qw stay' || fail "the upgrade lost a setting"
    [ "$(on 1 "cat /run/openmosix/hpc/*/$job/where")" = 2 ] || fail "the job did not stay away"
done
on 1 migrate "$job" home || fail "the job cannot come home after the upgrade"
on 1 rm /tmp/ticks
soon 1 '[ -e /tmp/ticks ]' || fail "the job does not run after coming home"
on 1 kill "$job"

[ -z "$(on 1 dpkg -V openmosix)" ] || fail "files differ from the package"
if on 1 '/usr/lib/openmosix/venv/bin/python -I -v -c "import omdiscd.main, omdiscd.lifecycle.startup, migrated.daemon.zygote" 2>&1' |
    grep 'code object from /usr/lib/openmosix/.*\.py$'; then
    fail "these modules have no valid bytecode"
fi
on 1 'if command -v systemd-analyze >/dev/null; then
    systemd-analyze verify /lib/systemd/system/omdiscd.service /lib/systemd/system/openmosix.service \
        /lib/systemd/system/openmosix-metrics.service /lib/systemd/system/openmosix-sleep.service \
        /lib/systemd/system/openmosix-checkpoints.service
fi'
on 1 /etc/init.d/openmosix restart
soon 1 '[ "$(mosctl isup)" = yes ]' || fail "the daemon does not run after a restart"
on 1 dpkg -r openmosix
on 1 test ! -e /run/openmosix/control || fail "the daemon runs on after the removal"
on 1 test -e /etc/openmosix/cluster.key || fail "the removal took the cluster key"
on 1 dpkg -P openmosix
for left in /etc/openmosix /var/lib/openmosix /run/openmosix /usr/lib/openmosix /etc/init.d/openmosix; do
    on 1 test ! -e $left || fail "$left is left"
done
echo "installed, upgraded, restarted, removed and purged"
