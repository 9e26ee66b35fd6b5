#!/bin/sh
# The programs that rows of tests/conformance run, that make disks, or that --wide is tested with; only missing ones.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
. "$here/say.sh"
. "$here/packages.sh"

packages=$(missing_packages "
/usr/bin/vim.tiny=vim-tiny
/usr/bin/less=less
/usr/bin/script=bsdutils
/usr/bin/tmux=tmux
/usr/bin/time=time
/usr/bin/Rscript=r-base-core
/usr/bin/octave-cli=octave
/usr/lib/python3*/*-packages/joblib=python3-joblib
/usr/bin/btrfs:/bin/btrfs=btrfs-progs
/usr/sbin/mkfs.xfs:/sbin/mkfs.xfs=xfsprogs
/usr/sbin/mkfs.ext4:/sbin/mkfs.ext4=e2fsprogs
")
# Without root no row is run.
# shellcheck disable=SC2086
[ -z "$packages" ] || [ "$(id -u)" != 0 ] || apt_install "the tests" $packages
