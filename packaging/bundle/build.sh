#!/bin/sh
# Builds the self-contained tree and packs it: build.sh DIRECTORY FORMAT..., where a format is deb, rpm or archive.
# The result needs at least the glibc of this machine, so releases are built on Debian 12.
set -eu
umask 022
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
. "$root/setup/say.sh"
. "$root/setup/packages.sh"
LIMIT_MB=50

[ "$(package_manager)" = apt-get ] || fail "'make dist' takes its shared libraries from Debian's packages" \
    "run it on Debian 12, for which a container is enough; or use 'make install' or 'make rpm' here"
install_missing "packing" "/usr/bin/patchelf=patchelf /usr/bin/rpmbuild=rpm /usr/bin/strip=binutils /usr/bin/xz=xz-utils"
output=$1
shift
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
tree=$work/tree
packed=$work/packed

# Beside the tree, it has those files of the checkout that setup/install.sh reads.
pack_archive() {
    name=openmosix-$("$root/.venv/bin/python" "$root/setup/version.py")
    install -D "$here/install" "$work/$name/install"
    cp -al "$tree/usr/lib/openmosix" "$work/$name/library"
    (cd "$root" && cp -R --parents LICENSE README.md CHANGELOG.md docs/*.md docs/*.svg docs/admin docs/dev docs/user docs/man/*.[1-8] \
        examples/Makefile examples/part.c examples/analysis.* examples/simulate init.d scripts \
        setup/*.sh packaging/completions packaging/firewall packaging/grafana packaging/prometheus packaging/*.rules \
        packaging/network-manager-pre-down.sh packaging/profile.d-openmosix.sh "$work/$name")
    tar -C "$work" --owner=0 --group=0 --sort=name -I 'xz -2' -cf "$packed/$name-x86_64.tar.xz" "$name"
}

mkdir -p "$packed" "$output"
sh "$root/packaging/stage.sh" "$tree"
say "adding Python and the shared libraries"
sh "$here/embed.sh" "$tree/usr/lib/openmosix"
for format; do
    say "packing the $format"
    case $format in
    deb) DPKG_DEB_COMPRESSOR_TYPE=xz DPKG_DEB_COMPRESSOR_LEVEL=2 sh "$root/packaging/deb/build.sh" "$packed" "$tree" >/dev/null ;;
    rpm)
        sh "$root/packaging/rpm/build.sh" "$work/rpm" "$tree"
        mv "$work"/rpm/*/*.rpm "$packed"
        ;;
    archive) pack_archive ;;
    *) fail "unknown format '$format'" "use deb, rpm or archive" ;;
    esac
done
large=$(find "$packed" -type f -size "+${LIMIT_MB}000000c" -printf '%f ')
[ -z "$large" ] || fail "larger than $LIMIT_MB MB: $large"
cp "$tree/usr/lib/openmosix/PARTS" "$packed"
(cd "$packed" && sha256sum PARTS openmosix* >SHA256SUMS)
# So that the patterns in the manual name the new files alone.
rm -f "$output"/openmosix_*.deb "$output"/openmosix-*.rpm "$output"/openmosix-*.tar.xz
mv "$packed"/* "$output"
say "the files in $output run on systems with $(getconf GNU_LIBC_VERSION) or later"
