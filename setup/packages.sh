# System packages, by Debian's names. apt installs those that are missing; for dnf and pacman they are only named.
# Sourced by setup.sh and by omsetup.

# command or file that must exist -> package that has it
RUNTIME_NEEDS="
/usr/sbin/ip:/sbin/ip:/usr/bin/ip=iproute2
/usr/sbin/nft:/sbin/nft:/usr/bin/nft=nftables
/usr/bin/nsenter=util-linux
/usr/bin/ps=procps
/usr/bin/setpriv=util-linux
"

# Debian's name, then those of dnf and pacman, where they differ. A comma separates several, and "-" is none.
OTHER_NAMES="
iproute2 iproute,iproute-tc iproute2
procps procps-ng procps-ng
r-base-core R-core r
python3-joblib python3-joblib python-joblib
default-jdk-headless java-devel jdk-openjdk
ninja-build ninja-build ninja
jupyter-nbconvert python3-nbconvert jupyter-nbconvert
python3-ipykernel python3-ipykernel python-ipykernel
groff-base groff-base groff
criu criu criu
libcriu2 criu-libs -
build-essential gcc,gcc-c++,make gcc,make
bsdutils /usr/bin/script util-linux
xvfb xorg-x11-server-Xvfb xorg-server-xvfb
dbus-daemon dbus-daemon dbus
vim-tiny - -
libc6-dev glibc-static glibc
python3-multiprocess - -
pkg-config pkgconf-pkg-config pkgconf
xz-utils xz xz
libprotobuf-dev protobuf-devel protobuf
libprotobuf-c-dev protobuf-c-devel protobuf-c
protobuf-c-compiler protobuf-c-compiler -
protobuf-compiler protobuf-compiler -
python3-protobuf python3-protobuf python-protobuf
uuid-dev libuuid-devel util-linux-libs
libbsd-dev libbsd-devel libbsd
libnftables-dev nftables-devel nftables
libcap-dev libcap-devel libcap
libnl-3-dev libnl3-devel libnl
libnl-genl-3-dev - -
libaio-dev libaio-devel libaio
libgnutls28-dev gnutls-devel gnutls
libnet1-dev libnet-devel libnet
"

package_manager() {
    for manager in apt-get dnf pacman; do
        if command -v "$manager" >/dev/null; then
            echo "$manager"
            return
        fi
    done
}

# local_names PACKAGE…: their names on this system.
local_names() {
    for name in "$@"; do
        echo "$OTHER_NAMES" | awk -v name="$name" -v manager="$(package_manager)" '
            $1 == name && manager == "dnf" { name = $2; exit }
            $1 == name && manager == "pacman" { name = $3; exit }
            END { gsub(",", " ", name); if (name != "-") print name }'
    done | xargs
}

# is_installed LOCAL_NAME: true also if there is no known package manager to ask.
is_installed() {
    case $(package_manager) in
    apt-get) [ "$(dpkg-query -W -f '${db:Status-Status}' "$1" 2>/dev/null)" = installed ] ;;
    dnf) rpm --query --quiet --whatprovides "$1" ;;
    pacman) pacman -T "$1" >/dev/null ;;
    esac
}

# missing_packages NEEDS
missing_packages() {
    for need in $1; do
        found=no
        old_ifs=$IFS
        IFS=:
        for file in ${need%%=*}; do [ -e "$file" ] && found=yes; done
        IFS=$old_ifs
        [ "$found" = yes ] || printf '%s ' "${need##*=}"
    done
}

# apt_install PURPOSE PACKAGE…: without apt, it fails and says what to install.
apt_install() {
    purpose=$1
    shift
    # shellcheck disable=SC2046
    set -- $(local_names "$@")
    [ $# != 0 ] || return 0
    case $(package_manager) in
    dnf) fail "missing for $purpose: $*" "on Alma and Rocky, first: dnf install epel-release && crb enable" \
        "run again after this, as root: dnf install $*" ;;
    pacman) fail "missing for $purpose: $*" "run again after this, as root: pacman -S --needed $*" ;;
    "") fail "missing for $purpose: $*" "these are Debian's names; install their equivalents and run again" ;;
    esac
    [ "$(id -u)" = 0 ] || fail "missing for $purpose: $*" "run this as root once, or: apt-get install $*"
    say "installing for $purpose: $*"
    log=$(mktemp)
    if [ -z "${apt_updated:-}" ]; then
        quietly "$log" apt-get update -qq || say "apt-get update failed; trying with the package lists at hand"
        apt_updated=yes
    fi
    # --no-upgrade: what is installed stays as it is.
    quietly "$log" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends --no-upgrade "$@" ||
        fail "could not install for $purpose: $*" "is the network there, and is /etc/apt set up?"
    rm -f "$log"
}

# install_missing PURPOSE NEEDS
install_missing() {
    packages=$(missing_packages "$2")
    # shellcheck disable=SC2086
    [ -z "$packages" ] || apt_install "$1" $packages
}

# install_optional PURPOSE NEEDS: without apt, it only names what is missing. With OPENMOSIX_CI=1 nothing is optional.
install_optional() {
    # shellcheck disable=SC2046
    if [ "$(package_manager)" = apt-get ] || [ "${OPENMOSIX_CI:-}" = 1 ]; then
        install_missing "$@"
    elif packages=$(local_names $(missing_packages "$2")) && [ -n "$packages" ]; then
        say "some of $1 cannot run without these packages: $packages"
    fi
}

set_up_packages() { install_missing "the daemon and the virtual cluster" "$RUNTIME_NEEDS"; }
