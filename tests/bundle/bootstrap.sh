#!/bin/sh
# bootstrap.sh SUITE DIRECTORY: the smallest Debian of that release that has apt, ps and xz.
set -eu
mirror=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -E '/debian/?$' | head -n 1)
mmdebstrap --mode=root --variant=minbase --include=procps,xz-utils --dpkgopt=force-unsafe-io \
    --aptopt='Acquire::Check-Valid-Until "false"' --aptopt='Acquire::Check-Date "false"' \
    --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
    "$1" "$2" "deb ${mirror:-http://deb.debian.org/debian} $1 main"
