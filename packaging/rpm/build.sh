#!/bin/sh
# Builds the RPM package: build.sh [DIRECTORY for the result, default dist]. Needs rpmbuild (on Debian: package rpm).
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
mkdir -p "${1:-$root/dist}"
output=$(cd "${1:-$root/dist}" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
version=$("$root/.venv/bin/python" "$root/setup/version.py")

sh "$root/packaging/stage.sh" "$work/stage"
python=$(basename "$(echo "$work"/stage/usr/lib/openmosix/venv/lib/python3.*)")
# By soname, because the packages have other names in each distribution.
criu=$work/stage/usr/lib/openmosix/criu
headers=$(objdump -p "$criu/bin/criu" "$criu/lib/libcriu.so.2")
libraries=$(echo "$headers" | awk '$1 == "NEEDED" && !seen[$2]++ { printf "%s()(64bit) ", $2 }')
rpmbuild -bb --quiet --define "_topdir $work/rpm" --define "_rpmdir $output" --define "stage $work/stage" \
    --define "om_version $version" --define "om_python $python" --define "om_daemon_sh $root/setup/daemon.sh" \
    --define "om_criu_libraries $libraries" "$here/openmosix.spec"
