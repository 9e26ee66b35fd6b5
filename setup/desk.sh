#!/bin/sh
# Installs what the nodes of `omlab up --desk` run, if it is missing.
# nscd is only unpacked, into build/desk: installing it would start it, and change this machine's name lookups.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
. "$here/say.sh"
. "$here/packages.sh"

install_optional "the desks of virtual nodes" "/usr/bin/Xvfb=xvfb /usr/bin/dbus-daemon=dbus-daemon"

unpacked=$here/../build/desk
if [ -e /usr/sbin/nscd ] || [ -e "$unpacked/usr/sbin/nscd" ]; then exit 0; fi
if [ "$(package_manager)" != apt-get ]; then
    say "the desks of virtual nodes need the package nscd"
    exit 0
fi
say "unpacking nscd for the desks of virtual nodes"
mkdir -p "$unpacked"
cd "$unpacked"
download() { apt-get download -qq -o APT::Sandbox::User=root nscd; }
download 2>/dev/null || { apt-get update -qq && download; } ||
    fail "could not download nscd" "is the network there, and is /etc/apt set up?"
dpkg-deb --extract nscd_*.deb .
rm nscd_*.deb
