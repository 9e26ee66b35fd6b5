# CRIU and libcriu in DIRECTORY/{bin,lib}, built from a tested release. Sourced by setup.sh and by omsetup.
#
# All nodes need the same version, because images of different versions are not compatible. So one that is
# already installed is taken only if it has the tested minor version, or on request. From the environment:
#   CRIU_VERSION  one of the tested versions (default: the first), or "system" for the distribution's
#   CRIU_SOURCE   a file or URL with the source archive, instead of the usual sources

# Version, then SHA-256 and SHA-1 of Debian's criu_VERSION.orig.tar.xz. The SHA-1 is only its name in Debian's
# permanent archive. Before adding a version, pass `make test` and `make conformance` with it.
CRIU_TESTED="
4.2.1 29ec0ee09e296479fe7048c80980e8ef1d0684d0b0204c2b101dfea19f6725b9 943aa42a53e9678fee0c8cb85c544afa2d331229
"
CRIU_MINIMUM=4.1
CRIU_BUILD_PACKAGES="build-essential pkg-config xz-utils libprotobuf-dev libprotobuf-c-dev protobuf-c-compiler
protobuf-compiler python3-protobuf uuid-dev libbsd-dev libnftables-dev libcap-dev libnl-3-dev
libnl-genl-3-dev libaio-dev libgnutls28-dev"

at_least() { [ "$(printf '%s\n%s\n' "$2" "$1" | sort -V | head -n 1)" = "$2" ]; }

tested_versions() { echo "$CRIU_TESTED" | awk 'NF { print $1 }' | xargs; }

# tested_field VERSION COLUMN
tested_field() { echo "$CRIU_TESTED" | awk -v version="$1" -v column="$2" '$1 == version "" { print $column }'; }

# The version in $criu_directory; empty when it is incomplete or does not start.
present_criu() {
    [ -e "$criu_directory/lib/libcriu.so.2" ] || return 0
    "$criu_directory/bin/criu" --version 2>/dev/null | sed -n 's/^Version: //p'
}

# set_up_criu DIRECTORY
set_up_criu() {
    criu_directory=$1
    wanted=${CRIU_VERSION:-}
    # The choice of the distribution's CRIU holds until another version is asked for.
    if [ -z "$wanted" ] && [ -e "$criu_directory/.system" ]; then wanted=system; fi
    present=$(present_criu)
    if [ -z "$wanted" ]; then
        wanted=$(tested_versions | cut -d' ' -f1)
        [ -n "$present${CRIU_SOURCE:-}" ] || consider_system_criu
    fi
    if [ "$wanted" = system ]; then
        if [ -n "$present" ] && [ -e "$criu_directory/.system" ]; then return; fi
        criu_from_system
    else
        [ -n "$(tested_field "$wanted" 1)" ] ||
            fail "CRIU $wanted is not a tested version" "CRIU_VERSION may be: $(tested_versions) system"
        [ "$present" != "$wanted" ] || return 0
        [ -z "$present" ] || say "replacing CRIU $present by $wanted, which all nodes should have"
        criu_from_source "$wanted"
    fi
    present=$(present_criu)
    [ -n "$present" ] ||
        fail "the CRIU in $criu_directory does not start" "$("$criu_directory/bin/criu" --version 2>&1 | tail -n 1)"
    say "CRIU $present is in $criu_directory"
    [ -n "$(tested_field "$present" 1)" ] ||
        say "WARNING: CRIU $present is not a tested version ($(tested_versions)); every node needs the same one"
}

# The version of the system's CRIU; empty unless it is there with its library.
system_criu() (
    PATH=$PATH:/usr/sbin:/sbin
    if command -v criu >/dev/null && [ -n "$(system_libcriu)" ]; then criu --version | sed -n 's/^Version: //p'; fi
)

system_libcriu() { ldconfig -p | sed -n 's/.*libcriu\.so\.2 .*=> //p' | head -n 1; }

# Changes $wanted to "system" if that CRIU is as good.
consider_system_criu() {
    installed=$(system_criu)
    if [ "$(echo "$installed" | cut -d. -f1,2)" = "$(echo "$wanted" | cut -d. -f1,2)" ]; then
        wanted=system
    elif [ -n "$installed" ] && at_least "$installed" "$CRIU_MINIMUM"; then
        say "CRIU $installed is installed; CRIU_VERSION=system takes it in place of $wanted, if all nodes have it"
    fi
}

# put_criu BINARY LIBRARY: by renaming, because the shims of running jobs may start it at any time.
put_criu() {
    install -D -m 755 "$1" "$criu_directory/bin/criu.new" &&
        install -D -m 644 "$2" "$criu_directory/lib/libcriu.so.2.new" || fail "cannot write to $criu_directory"
    mv -f "$criu_directory/bin/criu.new" "$criu_directory/bin/criu"
    mv -f "$criu_directory/lib/libcriu.so.2.new" "$criu_directory/lib/libcriu.so.2"
}

criu_from_system() {
    PATH=$PATH:/usr/sbin:/sbin
    [ -n "$(system_criu)" ] || apt_install "migration" criu libcriu2
    version=$(system_criu)
    at_least "$version" "$CRIU_MINIMUM" ||
        fail "this system's CRIU is version ${version:-unknown}; $CRIU_MINIMUM or newer is needed"
    put_criu "$(command -v criu)" "$(system_libcriu)"
    : >"$criu_directory/.system"
}

# criu_from_source VERSION
criu_from_source() {
    install_build_packages
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    fetch_criu "$1" "$work/criu.tar.xz"
    say "building CRIU $1 (about a minute)"
    mkdir "$work/source"
    tar -xf "$work/criu.tar.xz" -C "$work/source" --strip-components=1 --no-same-owner
    # Variables given to our own make, such as CRIU_VERSION and PYTHON, mean something else to CRIU's.
    quietly "$work/log" env -u MAKEFLAGS -u CRIU_VERSION -u PYTHON make -C "$work/source" -j"$(nproc)" criu lib ||
        fail "CRIU $1 did not build" "it needs the equivalents of Debian's $(echo $CRIU_BUILD_PACKAGES) libnet1-dev" \
            "CRIU_VERSION=system takes the distribution's CRIU instead"
    put_criu "$work/source/criu/criu" "$work/source/lib/c/libcriu.so"
    rm -rf "$work" "$criu_directory/.system"
    trap - EXIT
}

# Without a known package manager, the build itself shows what is missing.
install_build_packages() {
    build_needs=""
    for package in $CRIU_BUILD_PACKAGES; do
        for local_name in $(local_names "$package"); do
            is_installed "$local_name" || build_needs="$build_needs $local_name"
        done
    done
    # Newer releases of Debian call it libnet-dev, and that package provides the old name.
    is_installed libnet-dev || is_installed "$(local_names libnet1-dev)" || build_needs="$build_needs libnet1-dev"
    # shellcheck disable=SC2086
    [ -z "$build_needs" ] || apt_install "building CRIU" $build_needs
}

# criu_sources VERSION: where its archive may be, best first. Mirrors drop a version when Debian moves on;
# the snapshot archive keeps every file.
criu_sources() {
    if [ -n "${CRIU_SOURCE:-}" ]; then
        echo "$CRIU_SOURCE"
        return
    fi
    {
        apt-get indextargets --no-release-info --format '$(SITE)' 'Created-By: Packages' 2>/dev/null |
            sed -n 's|/debian/\?$|/debian|p'
        echo http://deb.debian.org/debian
    } | awk '!seen[$0]++' | sed "s|\$|/pool/main/c/criu/criu_$1.orig.tar.xz|"
    echo "https://snapshot.debian.org/file/$(tested_field "$1" 3)"
}

# download SOURCE FILE: through apt where possible, so that its proxy settings apply.
download() {
    if [ "${1#*://}" = "$1" ]; then
        cp -- "$1" "$2"
    elif [ -x /usr/lib/apt/apt-helper ]; then
        /usr/lib/apt/apt-helper -o APT::Sandbox::User="$(id -un)" -o Acquire::Retries=1 download-file "$1" "$2"
    else
        curl --fail --silent --show-error --location --max-time 300 --output "$2" "$1"
    fi
}

# fetch_criu VERSION FILE: from the first source that has it with the right checksum.
fetch_criu() {
    say "fetching the source of CRIU $1"
    checksum=$(tested_field "$1" 2)
    while IFS= read -r source; do
        rm -f "$2"
        if ! output=$(download "$source" "$2" 2>&1 </dev/null); then
            say "$source: $(echo "$output" | grep -m 1 '^E:' || echo "$output" | tail -n 1)"
        elif [ "$(sha256sum <"$2" | cut -d' ' -f1)" = "$checksum" ]; then
            return
        else
            say "$source: wrong checksum, not used"
        fi
    done <<SOURCES
$(criu_sources "$1")
SOURCES
    fail "could not get the source of CRIU $1, the version that all nodes should have" \
        "get Debian's criu_$1.orig.tar.xz (SHA-256 $checksum) and run again with CRIU_SOURCE=FILE," \
        "or with CRIU_VERSION=system for the distribution's CRIU, if all nodes have the same one"
}
