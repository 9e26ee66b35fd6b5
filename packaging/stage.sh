#!/bin/sh
# Makes the tree that all packages contain: stage.sh DIRECTORY (new). What only building needs is left out.
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)
stage=$1
sh "$root/setup/install.sh" install /usr "$stage"
library=$stage/usr/lib/openmosix
rm -f "$library"/venv/bin/*ctivate*
# These belong to libraries, not to us.
rm -f "$library"/venv/bin/cffi-gen-src "$library"/venv/bin/idna "$library"/venv/bin/markdown-it \
    "$library"/venv/bin/pygmentize "$library/installed-files"
find "$library" -type f \( -name '*.so' -o -name '*.so.*' -o -name criu \) -exec strip --strip-unneeded {} +
find "$stage/usr/share/man" -type f ! -name '*.gz' -exec gzip -9n {} +
find "$stage" -type d -exec chmod 755 {} +
chmod -R go-w,u+rwX,go+rX "$stage"
