#!/bin/sh
# bootstrap.sh SUITE DIRECTORY: a root file system of that Debian release, with the packages that the scenarios need.
set -eu
suite=$1
tree=$2

mirror=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -E '/debian/?$' | head -n 1)

system="linux-image-amd64 initramfs-tools zstd systemd-sysv udev kmod dbus dbus-user-session libpam-systemd ifupdown
login openssh-server sudo ca-certificates"
# The machines have no way to a mirror, so what the package depends on is there beforehand.
depends="python3 python3-venv procps iproute2 libprotobuf-c1 libnet1 libnl-3-200 libnl-genl-3-200 libbsd0 nftables"
[ "$suite" = bookworm ] || depends="$depends libgnutls30t64"
scenarios="nfs-kernel-server nfs-common python3-numpy gcc libc6-dev make dpkg-dev xz-utils strace
apparmor slurmctld slurmd slurm-client munge"
[ "$suite" != bookworm ] || scenarios="$scenarios openssl ffmpeg default-jdk-headless"
conformance="vim-tiny less bsdutils tmux time btrfs-progs e2fsprogs"

# An initramfs with nothing but the drivers of the root disk saves most of a minute under emulation.
small_initramfs='cd "$1" && mkdir -p etc/initramfs-tools/conf.d usr/share/initramfs-tools/modules.d &&
    echo MODULES=list >etc/initramfs-tools/conf.d/modules &&
    printf "%s\n" virtio_pci virtio_blk ext4 crc32c_generic >usr/share/initramfs-tools/modules.d/root-disk'

# A mirror that lags, or a snapshot, is good enough: signatures are still checked.
mmdebstrap --mode=root --variant=minbase --dpkgopt=force-unsafe-io \
    --aptopt='Acquire::Check-Valid-Until "false"' --aptopt='Acquire::Check-Date "false"' \
    --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
    --include="$system $depends $scenarios $conformance" --essential-hook="$small_initramfs" \
    "$suite" "$tree" "deb ${mirror:-http://deb.debian.org/debian} $suite main"
