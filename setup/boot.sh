# Makes a node start at boot, and undoes that. Sourced by install.sh, and copied into the scripts of the .rpm.
#
# None of this needs a running init system, so it also works in an image or an installer's chroot.

# For a unit with an init script of its name, systemctl calls a helper, and fails without it. On Fedora and its
# relatives only the package chkconfig has that helper.
init_scripts_break_systemctl() {
    command -v systemctl >/dev/null &&
        [ ! -x /lib/systemd/systemd-sysv-install ] && [ ! -x /usr/lib/systemd/systemd-sysv-install ]
}

enable_at_boot() {
    if command -v systemctl >/dev/null; then
        SYSTEMCTL_SKIP_SYSV=1 systemctl --quiet enable omdiscd.service openmosix.service || return
    fi
    if [ -d /run/systemd/system ] || [ ! -e /etc/init.d/openmosix ]; then
        return 0
    elif command -v update-rc.d >/dev/null; then
        update-rc.d openmosix defaults
    elif command -v chkconfig >/dev/null; then
        chkconfig --add openmosix
    fi
}

# disable_at_boot UNIT...
disable_at_boot() {
    if command -v systemctl >/dev/null; then SYSTEMCTL_SKIP_SYSV=1 systemctl --quiet disable "$@" || return; fi
    if command -v update-rc.d >/dev/null; then
        update-rc.d -f openmosix remove && update-rc.d -f omdiscd remove
    elif command -v chkconfig >/dev/null && [ -e /etc/init.d/openmosix ]; then
        chkconfig --del openmosix
    fi
}
