#!/bin/sh
# Chromium for the tests of the web view, where it can be had. Without it these tests are skipped.
# --with-firefox: also Firefox, which `make browser` cannot do without.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
. "$here/say.sh"
. "$here/packages.sh"

if [ "${1:-}" = --with-firefox ] && ! command -v firefox-esr >/dev/null; then
    apt_install "the tests in Firefox" firefox-esr
fi
if command -v chromium >/dev/null && command -v chromedriver >/dev/null; then exit 0; fi
if command -v apt-get >/dev/null && [ "$(id -u)" = 0 ]; then
    # Fetched first and with a limit: a slow network must not hold up every other test.
    timeout 300 apt-get install -y -qq --no-install-recommends --download-only chromium chromium-driver >/dev/null 2>&1 &&
        (apt_install "the tests in a browser" chromium chromium-driver) && exit 0
fi
say "no Chromium here: the tests in a browser are skipped (packages chromium and chromium-driver)"
