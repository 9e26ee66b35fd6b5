# The virtual environment .venv with exactly what requirements.lock names. Sourced by setup.sh.

# pip would take the packages on the user's path for installed, and leave them out.
unset PYTHONPATH

PYTHON_VERSION=3.15

is_new_python() { "$1" -c "import sys; sys.exit(sys.version_info < (${PYTHON_VERSION%.*}, ${PYTHON_VERSION#*.}))" 2>/dev/null; }

# $PYTHON if set, else one for the whole system first: other users' processes can reach it, one below /root they cannot.
find_python() {
    for candidate in ${PYTHON:-/usr/bin/python3 /usr/bin/python$PYTHON_VERSION /usr/local/bin/python$PYTHON_VERSION python3 python$PYTHON_VERSION}; do
        if is_new_python "$candidate"; then
            "$candidate" -c 'import os, sys; print(os.path.realpath(sys.executable))'
            return
        fi
    done
    [ -z "${PYTHON:-}" ] || fail "PYTHON=$PYTHON is not Python $PYTHON_VERSION or newer"
    fail "no Python $PYTHON_VERSION or newer found" "install it where all users can read it, or name it: make PYTHON=FILE"
}

set_up_venv() {
    # An environment keeps its interpreter until that is too old, or $PYTHON names another.
    if [ -n "${PYTHON:-}" ] || ! is_new_python .venv/bin/python; then
        python=$(find_python)
        [ "$python" = "$(readlink -f .venv/bin/python)" ] || rm -rf .venv
    fi
    wanted=$(cat requirements.lock pyproject.toml setup/venv.sh setup/commands.sh scripts/* | sha256sum | cut -d' ' -f1)" $root"
    if [ -x .venv/bin/python ] && [ "$(cat .venv/.stamp 2>/dev/null)" = "$wanted" ]; then return; fi
    python=$(find_python)
    if ! [ -x .venv/bin/pip ] || [ "$(cat .venv/.home 2>/dev/null || echo "$root")" != "$root" ]; then
        "$python" -c 'import venv, ensurepip' 2>/dev/null || apt_install "the virtual environment" "$(basename "$python")-venv"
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
