#!/bin/sh
# The programs with which tests/vm builds and runs virtual machines, only those that are missing.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
. "$here/say.sh"
. "$here/packages.sh"

[ "$(id -u)" = 0 ] || fail "the images of the virtual machines are built by root" "run 'make vm-test' as root"
packages=$(missing_packages "
/usr/bin/qemu-system-x86_64=qemu-system-x86
/usr/bin/qemu-img=qemu-utils
/usr/bin/mmdebstrap=mmdebstrap
/usr/sbin/mke2fs:/sbin/mke2fs=e2fsprogs
/usr/bin/btrfs:/bin/btrfs=btrfs-progs
/usr/bin/ssh=openssh-client
")
# shellcheck disable=SC2086
[ -z "$packages" ] || apt_install "the virtual machines" $packages
