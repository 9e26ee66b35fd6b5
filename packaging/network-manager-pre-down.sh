#!/bin/sh
# NetworkManager disconnects before systemd starts sleep.target, so the node must be emptied from here.
sleeping=$(busctl get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager PreparingForSleep)
if [ "$sleeping" = "b true" ] && systemctl --quiet is-enabled openmosix-sleep.service; then
    systemctl start openmosix-sleep.service
fi
