#!/bin/sh
# Builds the RPM package: build.sh [DIRECTORY for the result, default dist] [TREE].
# TREE is the self-contained tree of `make dist`. Without it, the package uses the checkout's Python and this system's libraries.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
. "$root/setup/say.sh"
command -v rpmbuild >/dev/null || fail "rpmbuild is missing" "install rpm-build (on Debian: rpm), and run this again"
mkdir -p "${1:-$root/dist}"
output=$(cd "${1:-$root/dist}" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
version=$("$root/.venv/bin/python" "$root/setup/version.py")

stage=${2:-$work/stage}
# Libraries go by soname, because their packages have other names in each distribution.
if [ -n "${2:-}" ]; then
    requires="glibc >= $(getconf GNU_LIBC_VERSION | cut -d' ' -f2) libgcc_s.so.1()(64bit) libstdc++.so.6()(64bit)"
else
    sh "$root/packaging/stage.sh" "$stage"
    criu=$stage/usr/lib/openmosix/criu
    headers=$(objdump -p "$criu/bin/criu" "$criu/lib/libcriu.so.2")
    libraries=$(echo "$headers" | awk '$1 == "NEEDED" && !seen[$2]++ { printf "%s()(64bit) ", $2 }')
    requires=$libraries
    python=$(readlink -f "$root/.venv/bin/python")
    if [ "${python%/*}" = /usr/bin ]; then requires="${python##*/} $requires"; fi
fi
rpmbuild -bb --quiet --define "_topdir $work/rpm" --define "_rpmdir $output" --define "stage $stage" \
    --define "om_version $version" --define "om_daemon_sh $root/setup/daemon.sh" \
    --define "om_boot_sh $root/setup/boot.sh" --define "om_requires $requires" "$here/openmosix.spec"
