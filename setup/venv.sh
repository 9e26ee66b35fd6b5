# The virtual environment .venv with exactly what requirements.lock names. Sourced by setup.sh.

# pip would take the packages on the user's path for installed, and leave them out.
unset PYTHONPATH

# Builds for old C libraries, such as conda's, lack these system calls.
PYTHON_CHECK='import os, sys; sys.exit(sys.version_info < (3, 11) or not {"pidfd_open", "memfd_create"} <= set(dir(os)))'

# $PYTHON if set, else the system's own first: other users' processes can reach it, one below /root they cannot.
find_python() {
    for candidate in ${PYTHON:-/usr/bin/python3 python3 python3.13 python3.12 python3.11}; do
        path=$(command -v "$candidate" 2>/dev/null) || continue
        if "$path" -c "$PYTHON_CHECK" 2>/dev/null; then
            printf '%s' "$path"
            return
        fi
    done
    [ -z "${PYTHON:-}" ] || fail "PYTHON=$PYTHON is not a Python 3.11 or newer with os.pidfd_open and os.memfd_create"
    fail "no Python 3.11 or newer with os.pidfd_open and os.memfd_create found" "Debian 12 and 13 have it: apt-get install python3"
}

set_up_venv() {
    # An environment keeps its interpreter until $PYTHON names another.
    if [ -n "${PYTHON:-}" ]; then
        python=$(find_python)
        [ "$(readlink -f "$python")" = "$(readlink -f .venv/bin/python)" ] || rm -rf .venv
    fi
    wanted=$(cat requirements.lock pyproject.toml setup/venv.sh setup/commands.sh scripts/* | sha256sum | cut -d' ' -f1)" $root"
    if [ -x .venv/bin/python ] && [ "$(cat .venv/.stamp 2>/dev/null)" = "$wanted" ]; then return; fi
    python=$(find_python)
    if ! [ -x .venv/bin/pip ] || [ "$(cat .venv/.home 2>/dev/null || echo "$root")" != "$root" ]; then
        if ! "$python" -c 'import venv, ensurepip' 2>/dev/null; then apt_install "the virtual environment" python3-venv; fi
        say "making .venv with $python"
        rm -rf .venv
        "$python" -m venv .venv || fail "could not make .venv with $python"
    fi
    log=$(mktemp)
    say "installing Python packages from requirements.lock"
    # The lock is complete.  Left to look for dependencies itself, an older pip takes the newest release of a
    # package that is asked for with an extra, finds no hash for it, and gives up.
    quietly "$log" .venv/bin/pip install --disable-pip-version-check --no-deps --require-hashes --only-binary :all: \
        -r requirements.lock || fail "could not install the Python packages of requirements.lock" \
        "is the network there? (pip's own settings, PIP_INDEX_URL for instance, are respected)"
    # Compatibility mode is one line in a .pth file: the commands start without an import hook.
    quietly "$log" .venv/bin/pip install --disable-pip-version-check --no-deps --no-build-isolation \
        --config-settings editable_mode=compat -e . || fail "could not install the commands into .venv/bin"
    isolate_commands .venv/bin
    rm -f "$log"
    printf '%s' "$root" >.venv/.home
    printf '%s' "$wanted" >.venv/.stamp
}
