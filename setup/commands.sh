# The launchers that pip writes for our commands. Sourced by every kind of installation.

# isolate_commands DIRECTORY: has the users' commands in it start Python with -I, which pip has no setting for.
# PYTHONPATH, PYTHONHOME and a sitecustomize are meant for the user's program, which may run in another Python.
# If Python's path is long or has a blank, the launcher is a shell script that starts it in the second line.
isolate_commands() {
    grep -rlIE '^from (moscmd|openmosixview)\.[a-z_.]+ import [a-z_]*main$' "$1" | xargs -r -d '\n' sed -i \
        -e '1s|^#![^ ]*/python[^ /]*$|& -I|' -e '2s|\(/python[^ /]*\) "$0"|\1 -I "$0"|'
}
