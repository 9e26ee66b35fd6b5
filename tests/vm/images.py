"""Disk images: a bare one for each release, and copies of it in which apt has installed a package."""

import json
import os
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Literal

from tests.vm.cache import CACHE, HERE, by_last_use, cached, call, digest, locked, prune
from tests.vm.debian import Extra, in_chroot, mount_point, tree
from tests.vm.packages import package, previous_package

Installed = Literal["checkout", "previous", "nothing"]
RootDisk = Literal["ext4", "btrfs"]
Settings = Mapping[str, Mapping[str, object]]

SCALE = int(os.environ.get("OPENMOSIX_VM_SCALE", "5"))
"""By how much the time-outs of the product, and those of the harness, are stretched."""
CONFIG = "/etc/openmosix/openmosix.toml"
# The balancer is off, so that jobs stay where a scenario puts them.
SETTINGS: dict[Installed, Settings] = {
    "checkout": {"timeouts": {"scale": SCALE}, "balancing": {"automatic": False}},
    "previous": {"timeouts": {"scale": SCALE}, "balancing": {"automatic": False}},
    "nothing": {},
}
# As Debian's installer does, this puts the files into a subvolume.
_MAKE_BTRFS = """
    truncate -s 6G "$2"
    mkfs.btrfs -q "$2"
    mount -o loop "$2" "$3"
    btrfs subvolume create "$3/@rootfs"
    btrfs subvolume set-default "$3/@rootfs"
    cp -a "$1/." "$3/@rootfs"
    umount "$3"
"""


def toml(settings: Settings) -> str:
    lines = []
    for section, values in settings.items():
        lines += [f"[{section}]", *(f"{key} = {json.dumps(value)}" for key, value in values.items())]
    return "".join(f"{line}\n" for line in lines)


def ssh_key() -> Path:
    """The private key with which the harness, root and om log in on every machine."""

    def build(directory: Path) -> None:
        directory.mkdir()
        call("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "vm-test", "-f", directory / "id")

    return cached("ssh", build) / "id"


def boot_files(release: int, root: RootDisk, extra: Extra) -> Path:
    """A directory with the kernel, and an initramfs that can mount this root."""
    source = tree(release, extra)
    script = f"""
        cd /media
        cp -r /boot/vmlinuz-* /etc/initramfs-tools .
        echo {root} >>initramfs-tools/modules
        TMPDIR=/media mkinitramfs -d /media/initramfs-tools -o initrd.img-{root} $(ls /lib/modules)
    """

    def build(path: Path) -> None:
        path.mkdir()
        in_chroot(["-o", "bind,ro", str(source)], script, path)

    return source / "boot" if root == "ext4" else cached(f"boot-{release}-{digest(source.name, script)}", build)


def image(
    release: int, installed: Installed, root: RootDisk = "ext4", extra: Extra = "", *, reuse: bool = False
) -> Path:
    """The image to boot. With `reuse`, the last one of a checkout will do, whatever its code."""
    if installed == "nothing":
        return _bare(release, root, extra)
    assert root == "ext4", "only a bare image can have another root"
    if installed == "previous":
        return _with_package(release, extra, installed, previous_package(release))
    if reuse and (earlier := by_last_use(f"image-{release}{extra}-checkout-*")):
        return earlier[0]
    return _with_package(release, extra, installed, package())


def _bare(release: int, root: RootDisk, extra: Extra) -> Path:
    source, key, script = tree(release, extra), ssh_key(), (HERE / "configure.sh").read_text()

    def build(path: Path) -> None:
        if root == "ext4":
            call("mke2fs", "-q", "-t", "ext4", "-d", source, path, "6G")
        else:
            call("unshare", "--mount", "sh", "-ec", _MAKE_BTRFS, "sh", source, path, mount_point())
        in_chroot(["-o", "loop", str(path)], script, key.parent)

    kind = f"image-{release}{extra}-{'bare' if root == 'ext4' else root}"
    built = cached(f"{kind}-{digest(source.name, key.read_bytes(), script)}", build)
    prune(f"{kind}-*", keep=2)
    return built


def _with_package(release: int, extra: Extra, installed: Installed, deb: Path) -> Path:
    bare = _bare(release, "ext4", extra)
    # All images get the cluster key that the first of them has made.
    script = f"""
        printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d
        chmod +x /usr/sbin/policy-rc.d
        apt-get install -y --no-install-recommends /media/{deb.relative_to(CACHE)}
        rm /usr/sbin/policy-rc.d
        if [ ! -e /media/cluster.key ]; then
            [ -e /etc/openmosix/cluster.key ] || mosctl key init
            cp -p /etc/openmosix/cluster.key /media/
        fi
        cp -p /media/cluster.key /etc/openmosix/
        printf %s {shlex.quote(toml(SETTINGS[installed]))} >{CONFIG}
    """

    def build(path: Path) -> None:
        call("cp", "--sparse=always", "--reflink=auto", bare, path)
        with locked("cluster.key"):
            in_chroot(["-o", "loop", str(path)], script, CACHE)

    built = cached(f"image-{release}{extra}-{installed}-{digest(bare.name, script)}", build)
    prune(f"image-{release}{extra}-{installed}-*", keep=4)
    return built
