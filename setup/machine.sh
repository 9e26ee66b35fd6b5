# What this machine allows. Each *_obstacle function prints one obstacle and its remedy, or nothing.
# Sourced by setup.sh, by omsetup and by the tests.

# The same as in migrated/linux/kernel_features.py.
OLDEST_KERNEL=6.1

kernel_obstacle() {
    if [ "$(uname -sm)" != "Linux x86_64" ]; then
        echo "needs Linux on x86-64, and this is $(uname -sm)"
    elif ! printf '%s\n' "$OLDEST_KERNEL" "$(uname -r)" | sort -VC; then
        echo "needs Linux $OLDEST_KERNEL or later, and this is $(uname -r): boot a newer kernel"
    fi
}

require_kernel() {
    [ -z "$(kernel_obstacle)" ] || [ "${ANY_KERNEL:-}" = 1 ] ||
        fail "openMosix $(kernel_obstacle)" "nothing was built; set ANY_KERNEL=1 to build for another kernel"
    [ -z "$(filter_obstacle)" ] || say "this machine can build openMosix, but a node $(filter_obstacle)"
}

# No process with a seccomp filter can move, and every process inherits that of its parent.
filter_obstacle() {
    ! grep -qs '^Seccomp:.2' /proc/self/status ||
        echo "needs processes without a seccomp filter, which a container or WSL2's networkingMode=mirrored gives to all: use a virtual machine"
}

# Root in a container usually lacks the capabilities, so the uid alone says little.
root_obstacle() {
    if [ "$(id -u)" != 0 ]; then
        echo "needs root: use sudo"
    elif [ "$(awk '{ print $3; exit }' /proc/self/uid_map 2>/dev/null || echo 4294967295)" != 4294967295 ]; then
        echo "needs the machine's own root, not the root of a user namespace: use a virtual machine"
    elif ! has_capabilities || ! unshare --mount --uts --ipc --net --pid --fork true 2>/dev/null; then
        echo "needs root's capabilities and namespaces: use a virtual machine, or a container with --privileged"
    fi
}

# CAP_NET_ADMIN, CAP_SYS_PTRACE and CAP_SYS_ADMIN.
has_capabilities() { [ $((~0x$(awk '/^CapEff/ { print $2 }' /proc/self/status) & (1 << 12 | 1 << 19 | 1 << 21))) = 0 ]; }

# device_obstacle FILE MODULE
device_obstacle() {
    { [ -c "$1" ] && true <>"$1"; } 2>/dev/null || echo "needs $1: run 'modprobe $2', or pass the device into the container"
}

# The first obstacle to virtual nodes that move processes.
lab_obstacle() {
    {
        kernel_obstacle
        root_obstacle
        filter_obstacle
        device_obstacle /dev/fuse fuse
        device_obstacle /dev/net/tun tun
        grep -Eq '^[^ ]+ [^ ]+ cgroup2? rw' /proc/self/mounts || echo "needs cgroups: mount /sys/fs/cgroup writable"
        [ -e /proc/sys/kernel/ns_last_pid ] || echo "needs a kernel that was built with CONFIG_CHECKPOINT_RESTORE"
    } | sed -n 1p
}
