# Stops omdiscd for an upgrade and starts it again the way it ran. Sourced by install.sh, and copied into the
# scripts of the packages.
#
# While the daemon is stopped, guests and processes that are away keep running, and no move starts with files that
# are being replaced. The service "openmosix" is never stopped here, because that empties the node.

run_directory=${OPENMOSIX_RUN_DIR:-/run/openmosix}
# Exists while the daemon is stopped: empty for the systemd unit, else its environment and command line.
paused=$run_directory/stopped-for-upgrade

# daemon_argument N: of its command line. The first is the interpreter, the second the script.
daemon_argument() { sed -zn "$1p" "/proc/$daemon/cmdline" 2>/dev/null | tr '\0' '\n'; }

# daemon_runs LIBRARY: whether the process $daemon is the omdiscd of that installation.
daemon_runs() {
    [ "$(basename "$(daemon_argument 2)")" = omdiscd ] &&
        [ "$(readlink -f "$(dirname "$(daemon_argument 1)")")" = "$(readlink -f "$1/venv/bin")" ]
}

# find_daemon LIBRARY: sets $daemon; fails when none runs from that installation.
find_daemon() { daemon=$(cat "$run_directory/omdiscd.pid" 2>/dev/null) && daemon_runs "$1"; }

# The first version whose jobs can stay away while a node is upgraded to this one: that of the previous release.
oldest_with_jobs=0.3.20270105

has_jobs() {
    for job in "${OPENMOSIX_STATE_DIR:-/var/lib/openmosix}"/journal/*.json "$run_directory"/guests/*/guest.json \
        "$run_directory"/placers/*/jobs/* "$run_directory"/standing/*/jobs/*; do
        [ ! -e "$job" ] || return 0
    done
    return 1
}

# may_upgrade LIBRARY: fails, and says why, if that installation has jobs which this release could not serve.
may_upgrade() {
    [ -d "$1/venv" ] && has_jobs || return 0
    installed=$(cat "$1"/venv/lib/*/site-packages/omprotocol/VERSION 2>/dev/null) || installed=0
    if printf '%s\n' "$oldest_with_jobs" "$installed" | sort --check=quiet --version-sort; then return 0; fi
    echo "openMosix was not upgraded: this node has guests or jobs away, and its release is older than $oldest_with_jobs." >&2
    echo "Run 'mosctl bring' on every node, and upgrade again. Undo it with 'mosctl nolstay' when all are upgraded." >&2
    return 1
}

# pause_daemon LIBRARY: fails when the daemon of that installation still runs.
pause_daemon() {
    find_daemon "$1" || return 0
    if [ -d /run/systemd/system ] && [ "$(systemctl show --property MainPID --value omdiscd.service)" = "$daemon" ]; then
        : >"$paused"
        systemctl stop omdiscd.service
        return
    fi
    if daemon_argument '3,$' | grep -qE '^(-n|--nodaemon$)'; then
        echo "omdiscd (pid $daemon) runs in the foreground and was not stopped. Restart it after the upgrade." >&2
        return 1
    fi
    (
        umask 077
        cat "/proc/$daemon/environ" >"$paused"
        { echo "$1/venv/bin/omdiscd" | tr '\n' '\0' && sed -zn '3,$p' "/proc/$daemon/cmdline"; } >>"$paused"
    ) || return 1
    kill "$daemon"
    for _ in $(seq 600); do
        daemon_runs "$1" || return 0
        sleep 0.1
    done
    echo "omdiscd (pid $daemon) did not stop within a minute. Restart it after the upgrade." >&2
    return 1
}

daemon_is_paused() { [ -e "$paused" ]; }

# resume_daemon: starts the daemon if pause_daemon has stopped it.
resume_daemon() {
    daemon_is_paused || return 0
    resumed=0
    if [ -s "$paused" ]; then
        xargs -0 -a "$paused" env -i || resumed=1
    else
        systemctl start omdiscd.service || resumed=1
    fi
    rm -f "$paused"
    [ "$resumed" = 0 ] ||
        echo "omdiscd did not start again. Guests and processes that are away keep running; see omdiscd(8)." >&2
    return "$resumed"
}
