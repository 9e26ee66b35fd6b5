#!/bin/sh
# Builds the Debian package: build.sh [DIRECTORY for the result, default dist] [TREE]. Needs root or fakeroot, dpkg-dev.
# TREE is the self-contained tree of `make dist`. Without it, the package uses the checkout's Python and this release's libraries.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
mkdir -p "${1:-$root/dist}"
output=$(cd "${1:-$root/dist}" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
stage=$work/openmosix
version=$("$root/.venv/bin/python" "$root/setup/version.py")-1
architecture=$(dpkg --print-architecture)

if [ -n "${2:-}" ]; then
    cp -a "$2" "$stage"
    depends="libc6 (>= $(getconf GNU_LIBC_VERSION | cut -d' ' -f2)), libgcc-s1, libstdc++6"
else
    sh "$root/packaging/stage.sh" "$stage"
    mkdir -p "$work/debian"
    printf 'Source: openmosix\n\nPackage: openmosix\nArchitecture: any\n' >"$work/debian/control"
    shared=$(cd "$work" && dpkg-shlibdeps -O --ignore-missing-info -e "$stage/usr/lib/openmosix/criu/bin/criu" \
        -e "$stage/usr/lib/openmosix/criu/lib/libcriu.so.2" 2>/dev/null | sed -n 's/^shlibs:Depends=//p')
    depends=$shared
    python=$(readlink -f "$root/.venv/bin/python")
    if [ "${python%/*}" = /usr/bin ]; then depends="${python##*/}, $depends"; fi
fi

documents=$stage/usr/share/doc/openmosix
install -m 644 "$here/copyright" "$documents/copyright"
printf 'openmosix (%s) unstable; urgency=medium\n\n  * openMosix in user space.\n\n -- %s  %s\n' "$version" \
    "openMosix maintainers <maintainers@openmosix.invalid>" "$(date -R -u -d @"${SOURCE_DATE_EPOCH:-0}")" |
    gzip -9n >"$documents/changelog.Debian.gz"
mkdir -p "$stage/usr/share/lintian/overrides"
install -m 644 "$here/lintian-overrides" "$stage/usr/share/lintian/overrides/openmosix"

control=$stage/DEBIAN
mkdir -p "$control"
size=$(du -sk --exclude=DEBIAN "$stage" | cut -f1)
cat >"$control/control" <<CONTROL
Package: openmosix
Version: $version
Architecture: $architecture
Maintainer: openMosix maintainers <maintainers@openmosix.invalid>
Installed-Size: $size
Depends: $depends, procps, passwd, init-system-helpers (>= 1.54~)
Suggests: iproute2, nftables
Section: admin
Priority: optional
Homepage: https://openmosix.invalid/
Description: cluster of Linux machines that share processors and memory
 Every machine runs one daemon. The daemons find each other and move running,
 unmodified processes to where they run best; a process that has moved keeps
 its PID, terminal, files and sockets at its home node. The commands are those
 of openMosix: migrate, mosctl, mosrun, mosmon, mps, mtop, setpe, showmap.
CONTROL
printf '/etc/%s\n' init.d/omdiscd init.d/openmosix profile.d/openmosix.sh ufw/applications.d/openmosix >"$control/conffiles"
for script in preinst postinst prerm postrm; do
    sed -e "/^#DAEMON.SH#\$/{r $root/setup/daemon.sh" -e 'd}' "$here/$script" >"$control/$script"
    chmod 755 "$control/$script"
done
(cd "$stage" && find . -type f ! -path './DEBIAN/*' -printf '%P\0' | LC_ALL=C sort -z | xargs -0 md5sum) >"$control/md5sums"
chmod 644 "$control/control" "$control/conffiles" "$control/md5sums"

dpkg-deb --root-owner-group --build "$stage" "$output/openmosix_${version}_$architecture.deb"
