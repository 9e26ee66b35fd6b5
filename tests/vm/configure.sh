#!/bin/sh
# Run in a chroot of a new image: network, users and ssh. /media is the directory with the harness's ssh key.
set -eu

# One image serves all machines: the PCI slot of the cluster's card gives it its name, and so its address.
# The gateway does not exist; omdiscd takes the interface of the default route. ens9 carries the harness's ssh.
cat >/etc/network/interfaces.d/cluster <<END
allow-hotplug ens9 ens11 ens12 ens13
iface ens9 inet static
    address 10.0.2.15/24
iface ens11 inet static
    address 10.77.0.1/24
    gateway 10.77.0.254
iface ens12 inet static
    address 10.77.0.2/24
    gateway 10.77.0.254
iface ens13 inet static
    address 10.77.0.3/24
    gateway 10.77.0.254
END
printf '127.0.0.1 localhost\n10.77.0.1 node1\n10.77.0.2 node2\n10.77.0.3 node3\n' >/etc/hosts
printf '/dev/vda / auto defaults 0 0\ncheckout /mnt 9p ro,trans=virtio,msize=512000,nofail 0 0\n' >/etc/fstab
rm -f /etc/hostname /etc/resolv.conf
: >/etc/resolv.conf
: >/etc/machine-id

useradd --create-home --shell /bin/bash om
for user in root om; do
    home=$(getent passwd $user | cut -d: -f6)
    install -d -m 700 -o $user -g $user "$home/.ssh"
    install -m 600 -o $user -g $user /media/id "$home/.ssh/id_ed25519"
    install -m 600 -o $user -g $user /media/id.pub "$home/.ssh/authorized_keys"
done
printf 'StrictHostKeyChecking accept-new\nLogLevel ERROR\n' >/etc/ssh/ssh_config.d/cluster.conf
printf 'MaxSessions 100\nLoginGraceTime 0\n' >/etc/ssh/sshd_config.d/harness.conf

# What costs time at every boot and takes no part in the scenarios. Those about NFS and Slurm start the servers.
systemctl --quiet disable nfs-server.service nfs-client.target nfs-blkmap.service rpcbind.service rpcbind.socket
systemctl --quiet disable slurmctld.service slurmd.service munge.service
systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer \
    e2scrub_reap.service fstrim.timer getty@tty1.service getty-static.service user@0.service \
    modprobe@configfs.service modprobe@dm_mod.service modprobe@drm.service modprobe@efi_pstore.service \
    modprobe@loop.service sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount \
    systemd-binfmt.service systemd-random-seed.service systemd-sysusers.service ldconfig.service apparmor.service
mkdir -p /etc/systemd/system-generators
for generator in systemd-getty systemd-gpt-auto systemd-hibernate-resume systemd-ssh systemd-tpm2; do
    ln -s /dev/null /etc/systemd/system-generators/$generator-generator
done
printf 'blacklist %s\n' ata_generic ata_piix floppy i2c_piix4 intel_rapl_msr pcspkr psmouse qemu_fw_cfg rapl \
    serio_raw >/etc/modprobe.d/unused.conf
rm -f /etc/update-motd.d/*
echo LANG=C.UTF-8 >/etc/default/locale
