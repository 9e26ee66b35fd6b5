#!/bin/sh
# Makes a staged tree self-contained: embed.sh DIRECTORY (its usr/lib/openmosix).
#
# It adds the checkout's Python, and the shared libraries of Python and CRIU. They are found by paths in the programs
# themselves, and not by variables, which a job would inherit.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../setup/say.sh"
cd "$1"
interpreter=$(readlink -f venv/bin/python)
name=$(basename "$interpreter")
modules=python/lib/$name
original=$("$interpreter" -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
# A portable Python's OpenSSL loads its settings from where that Python was installed, also on the other machines.
case $interpreter in
/usr/* | /opt/*) ;;
*) fail "$interpreter is in a place that a user of another machine may own" "install Python below /usr or /opt" ;;
esac
# Every system has these, and its modules for the name service need its own versions.
OF_THE_SYSTEM='/lib(c|m|dl|rt|pthread|util|gcc_s|stdc\+\+)\.so'

# copy_libraries DIRECTORY FILE...: those that the files need. Prints the originals.
copy_libraries() {
    directory=$1
    shift
    for library in $(env -u LD_LIBRARY_PATH ldd "$@" | awk '/=> \// { print $3 }' | sort -u | grep -Ev "$OF_THE_SYSTEM"); do
        install -m 644 "$library" "$directory" || exit
        echo "$library"
    done
}

install -D --strip "$interpreter" python/python3
mkdir -p "$modules"
# Unused modules would bring more libraries with them.
(cd "$original" && find . ! -type d -printf '%P\n') |
    grep -Ev '__pycache__|^(test|idlelib|tkinter|turtle|ensurepip|pydoc_data|site-packages|sitecustomize|config-|EXTERNALLY)' |
    grep -Ev '^lib-dynload/(_test|_?xx|_ctypes_test|_curses_panel|_g?dbm|_tkinter|_uuid|readline)' |
    tar -C "$original" -ch -T - | tar -C "$modules" -x --no-same-owner

# The originals, because they may find their libraries by a relative path.
of_python=$(copy_libraries python/lib "$interpreter" $(ls "$modules/lib-dynload" | sed "s|^|$original/lib-dynload/|"))
strip --strip-unneeded python/lib/*.so* "$modules"/lib-dynload/*.so
chmod -R go=rX python
of_criu=$(copy_libraries criu/lib criu/bin/criu criu/lib/libcriu.so.2)
# Unlike DT_RUNPATH, DT_RPATH also holds for indirect dependencies, and comes before a user's LD_LIBRARY_PATH.
patchelf --force-rpath --set-rpath '$ORIGIN/lib' python/python3
patchelf --force-rpath --set-rpath '$ORIGIN/../lib' criu/bin/criu criu/lib/libcriu.so.2

# This file fixes the search path. Python then ignores PYTHONHOME, PYTHONPATH and any Python of the system.
printf '%s\n' "lib/$name" "lib/$name/lib-dynload" "import site" >python/python3._pth
for link in venv/bin/python*; do ln -sf ../../python/python3 "$link"; done
echo "include-system-site-packages = false" >venv/pyvenv.cfg
"$interpreter" -I -m compileall -q --invalidation-mode unchecked-hash -d "/usr/lib/openmosix/$modules" "$modules"

# shellcheck disable=SC2086
venv/bin/python -B "$here/parts.py" . $of_python $of_criu
