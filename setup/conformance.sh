#!/bin/sh
# The programs that rows of tests/conformance run, only those that are missing.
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
/usr/bin/btrfs:/bin/btrfs=btrfs-progs
")
# Without root no row is run.
# shellcheck disable=SC2086
[ -z "$packages" ] || [ "$(id -u)" != 0 ] || apt_install "the conformance tests" $packages
