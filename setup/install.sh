#!/bin/sh
# Installs below PREFIX (and DESTDIR): an environment of its own in lib/openmosix, the commands as links, man
# pages, the job wrappers, CRIU, and the start scripts. `uninstall` removes exactly that.
# Usage: install.sh install|install-and-start|uninstall PREFIX DESTDIR
# In a checkout it builds lib/openmosix. The archive of `make dist` has that ready, in the directory "library".
#
# The shims of running jobs outlive an upgrade and start CRIU by its path. So the new release is built beside the
# old one and renamed into place; a failed build leaves the old one as it was.
set -eu
umask 022
unset PYTHONPATH # pip would take the packages there for installed
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/.." && pwd)
. "$here/say.sh"
. "$here/commands.sh"
. "$here/daemon.sh"
. "$here/boot.sh"

action=${1:-}
prefix=${2:-/usr/local}
prefix=${prefix%/}
destination=${3:-}
library=$prefix/lib/openmosix
base=$destination$prefix
list=$destination$library/installed-files
new=$destination$library/.new
# On Fedora and its relatives, /etc/init.d is a link that belongs to chkconfig. A directory there breaks that package.
init_scripts=/etc/init.d
if [ -e /etc/redhat-release ] || [ -e "$destination/etc/redhat-release" ]; then init_scripts=/etc/rc.d/init.d; fi

# remember PATH: a file of ours outside lib/openmosix, for uninstall.
remember() { printf '%s\n' "$1" >>"$new/installed-files"; }

# replace MODE SOURCE TARGET: atomically.
replace() {
    install -D -m "$1" "$2" "$3.new"
    mv -f "$3.new" "$3"
}

install_file() { # MODE SOURCE TARGET
    replace "$1" "$2" "$destination$3"
    remember "$3"
}

build_library() {
    "$(readlink -f "$root/.venv/bin/python")" -m venv --without-pip "$new/venv"
    log=$new/log
    # Only what runs: pip and the tools for tests stay in the checkout.
    set -- "$root/.venv/bin/python" -m pip --disable-pip-version-check
    sed -n '/^dependencies = \[/,/^]/s/^ *"\([A-Za-z0-9_.-]*\).*/\1/p' "$root/pyproject.toml" >"$new/names"
    "$root/.venv/bin/python" "$here/runtime_lock.py" "$root/requirements.lock" "$new/names" >"$new/lock"
    quietly "$log" "$@" --python "$new/venv/bin/python" install --no-compile --no-deps --require-hashes \
        --only-binary :all: -r "$new/lock" || fail "could not install the Python packages"
    rm -rf "$root/build/lib"
    quietly "$log" "$@" wheel --no-deps --no-build-isolation -w "$new/wheel" "$root" ||
        fail "could not build the package"
    rm -rf "$root/build/lib"
    quietly "$log" "$@" --python "$new/venv/bin/python" install --no-compile --no-deps --no-index "$new"/wheel/*.whl ||
        fail "could not install the package"
    rm -f "$new"/venv/lib/python3.*/site-packages/openmosix*.dist-info/direct_url.json
    isolate_commands "$new/venv/bin"
    grep -rlIF "$new" "$new/venv/bin" "$new/venv/pyvenv.cfg" | xargs -r -d '\n' sed -i "s|$new|$library|g"
    # Validated by a hash of the source, because packaging may change modification times.
    quietly "$log" "$new/venv/bin/python" -m compileall -q -f -j 0 --invalidation-mode checked-hash \
        -s "$new" -p "$library" "$new/venv/lib" || fail "could not compile the Python modules"
    install -D "$root/.criu/bin/criu" "$new/criu/bin/criu"
    install -D "$root/.criu/lib/libcriu.so.2" "$new/criu/lib/libcriu.so.2"
}

copy_library() {
    cp -RP "$root/library/." "$new"
    chmod -R go+rX "$new" # whatever the umask was when the archive was unpacked
    grep -rlIF /usr/lib/openmosix "$new/venv/bin" | xargs -r -d '\n' sed -i "s|/usr/lib/openmosix|$library|g"
    quietly "$new/log" "$new/venv/bin/python" -B -c "import omdiscd.lifecycle.startup" ||
        fail "this archive does not run on this machine; nothing was installed" "see docs/admin/install.md for what it needs"
}

install_library() {
    for file in "$new"/criu/lib/*; do replace 644 "$file" "$destination$library/${file#"$new"/}"; done
    replace 755 "$new/criu/bin/criu" "$destination$library/criu/bin/criu"
    mkdir "$new/previous"
    for part in python venv licences PARTS; do
        if [ -e "$destination$library/$part" ]; then mv "$destination$library/$part" "$new/previous"; fi
        if [ -e "$new/$part" ]; then mv "$new/$part" "$destination$library"; fi
    done
}

install_commands() {
    for script in "$destination$library"/venv/bin/*; do
        name=$(basename "$script")
        grep -qsE '^from (omdiscd|moscmd|openmosixview|omlab|omsetup)\.' "$script" || continue
        directory=bin
        [ "$name" = omdiscd ] && directory=sbin
        mkdir -p "$base/$directory"
        ln -sfn "../lib/openmosix/venv/bin/$name" "$base/$directory/$name"
        remember "$prefix/$directory/$name"
    done
    for wrapper in "$root"/scripts/*; do
        if [ -f "$wrapper" ]; then install_file 755 "$wrapper" "$prefix/bin/$(basename "$wrapper")"; fi
    done
}

install_completions() { # SHELL DIRECTORY
    for file in "$root/packaging/completions/$1"/*; do install_file 644 "$file" "$prefix/$2/$(basename "$file")"; done
}

install_manual() {
    for page in "$root"/README.md "$root"/CHANGELOG.md "$root"/docs/*.md "$root"/docs/*.svg "$root"/docs/*/*.md; do
        if [ -f "$page" ]; then install_file 644 "$page" "$prefix/share/doc/openmosix/${page#"$root"/}"; fi
    done
    for name in Makefile part.c analysis.py analysis.ipynb simulate; do
        mode=644
        if [ -x "$root/examples/$name" ]; then mode=755; fi
        if [ -f "$root/examples/$name" ]; then install_file $mode "$root/examples/$name" "$prefix/share/openmosix/examples/$name"; fi
    done
}

install_support_files() {
    for page in "$root"/docs/man/*.[1-8]; do
        install_file 644 "$page" "$prefix/share/man/man${page##*.}/$(basename "$page")"
    done
    install_completions bash share/bash-completion/completions
    install_completions fish share/fish/vendor_completions.d
    install_completions zsh share/zsh/site-functions
    install_file 644 "$root/packaging/prometheus/alerts.yml" "$prefix/share/openmosix/prometheus-alerts.yml"
    install_file 644 "$root/packaging/grafana/openmosix.json" "$prefix/share/openmosix/grafana-dashboard.json"
    install_file 644 "$root/packaging/profile.d-openmosix.sh" /etc/profile.d/openmosix.sh
    install_file 644 "$root/packaging/firewall/firewalld.xml" /usr/lib/firewalld/services/openmosix.xml
    install_file 644 "$root/packaging/firewall/ufw" /etc/ufw/applications.d/openmosix
    install_file 755 "$root/packaging/network-manager-pre-down.sh" /usr/lib/NetworkManager/dispatcher.d/pre-down.d/openmosix
    install_file 644 "$root/packaging/polkit.rules" /usr/share/polkit-1/rules.d/60-openmosix.rules
    for unit in "$root"/init.d/*.service "$root"/init.d/*.slice; do
        if [ -f "$unit" ]; then install_file 644 "$unit" "/lib/systemd/system/$(basename "$unit")"; fi
    done
    for logins in session-.scope user@.service; do
        install_file 644 "$root/init.d/openmosix-checkpoints.conf" "/lib/systemd/system/$logins.d/openmosix-checkpoints.conf"
    done
}

# After the removal of an earlier release's files, whose names in /etc/init.d may lead to the same place.
install_init_scripts() {
    for script in openmosix omdiscd; do
        install_file 755 "$root/init.d/$script" "$prefix/share/openmosix/init.d/$script"
        if [ -n "$destination" ] || ! init_scripts_break_systemctl; then
            install_file 755 "$root/init.d/$script" "$init_scripts/$script"
        fi
    done
    if [ -d "$destination/etc/init.d" ]; then find "$destination/etc/init.d" -maxdepth 0 -type d -empty -delete; fi
}

# Removes the files named on standard input.
remove_files() { while IFS= read -r file; do rm -f "$destination$file"; done; }

has_systemd() { [ -d /run/systemd/system ]; }

# Makes the running system use what was installed.
activate() {
    start=$prefix/sbin/omdiscd
    if has_systemd; then
        systemctl daemon-reload
        start="systemctl enable --now omdiscd openmosix"
    fi
    if daemon_is_paused; then
        resume_daemon || fail "installed, but omdiscd is not running"
        say "installed; omdiscd was restarted"
    elif find_daemon "$library"; then
        fail "installed, but omdiscd (pid $daemon) still is the previous release"
    elif [ "$action" = install-and-start ]; then
        has_systemd || enable_at_boot || fail "installed, but the node could not be set to start at boot"
        $start || fail "installed, but '$start' has failed"
        say "installed and started"
    else
        say "installed; '$start' starts the node"
    fi
}

clean_up() {
    rm -rf "$new"
    [ -n "$destination" ] || resume_daemon
}

install_all() {
    say "making $library"
    rm -rf "$new"
    mkdir -p "$new"
    trap clean_up EXIT
    trap 'exit 1' HUP INT TERM
    if [ -d "$root/library" ]; then copy_library; else build_library; fi
    [ -n "$destination" ] || may_upgrade "$library" || exit 1
    [ -n "$destination" ] || pause_daemon "$library" || true
    install_library
    install_commands
    install_manual
    install_support_files
    if [ -e "$list" ]; then grep -vxFf "$new/installed-files" "$list" | remove_files; fi
    install_init_scripts
    mv "$new/installed-files" "$list"
    rm -rf "$new"
    [ -n "$destination" ] || activate
}

# Guests leave and local processes come home while the commands and CRIU are still there.
deactivate() {
    if has_systemd; then
        for unit in openmosix-metrics.service openmosix-sleep.service; do
            if grep -q $unit "$list"; then systemctl disable --quiet --now $unit; fi
        done
        systemctl disable --quiet --now openmosix.service && systemctl disable --quiet --now omdiscd.service || return
    else
        disable_at_boot omdiscd.service openmosix.service || return
    fi
    if find_daemon "$library"; then PATH=$prefix/sbin:$prefix/bin:$PATH sh "$root/init.d/openmosix" stop; fi
}

uninstall_all() {
    [ -e "$list" ] || fail "nothing of ours is installed below $base"
    [ -n "$destination" ] || deactivate || fail "could not stop openMosix; nothing was removed"
    remove_files <"$list"
    rm -rf "$destination$library"
    find "$base/share" -depth \( -path "$base/share/openmosix*" -o -path "$base/share/doc/openmosix*" \) -type d -empty -delete
    if [ -z "$destination" ] && has_systemd; then systemctl daemon-reload; fi
    say "removed; /etc/openmosix and /var/lib/openmosix, which hold your key and journal, were kept"
}

case $action in
install | install-and-start) install_all ;;
uninstall) uninstall_all ;;
*) fail "usage: install.sh install|install-and-start|uninstall PREFIX DESTDIR" ;;
esac
