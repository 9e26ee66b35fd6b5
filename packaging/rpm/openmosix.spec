# Built by packaging/rpm/build.sh from a staged tree (packaging/stage.sh), given as the macro "stage".
Name:           openmosix
Version:        %{om_version}
Release:        1
Summary:        Cluster of Linux machines that share processors and memory
License:        GPL-2.0-or-later
Group:          System Environment/Daemons
AutoReqProv:    no
Requires:       procps-ng, shadow-utils, findutils
Requires:       %{om_requires}
Suggests:       iproute, nftables

%define _binary_payload w2.xzdio
%define _build_id_links none
%define debug_package %{nil}
%define __os_install_post %{nil}

%define om_init_scripts /usr/share/openmosix/init.d
%define om_link_init_scripts init_scripts_break_systemctl || { mkdir -p /etc/rc.d/init.d && ln -sf %{om_init_scripts}/* /etc/rc.d/init.d; }

%description
Every machine runs one daemon. The daemons find each other and move running, unmodified processes to where they run
best; a process that has moved keeps its PID, terminal, files and sockets at its home node. The commands are those of
openMosix: migrate, mosctl, mosrun, mosmon, mps, mtop, setpe, showmap.

%install
cp -a %{stage}/. %{buildroot}/
mkdir -p %{buildroot}/usr/lib/systemd
mv %{buildroot}/lib/systemd/system %{buildroot}/usr/lib/systemd/system
rm -rf %{buildroot}/lib
# Whether the init scripts may be in their usual place depends on the machine; see below.
rm -rf %{buildroot}/etc/init.d %{buildroot}/etc/rc.d

%pre
%include %{om_daemon_sh}
if [ "$1" -gt 1 ]; then
    may_upgrade /usr/lib/openmosix || exit 1
    pause_daemon /usr/lib/openmosix || :
fi

%post
getent group openmosix >/dev/null || groupadd --system openmosix
install -d -m 755 /etc/openmosix /var/lib/openmosix
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
%include %{om_boot_sh}
# After an upgrade, the daemon starts again at the end of the transaction.
if [ "$1" = 1 ]; then
    %{om_link_init_scripts}
    enable_at_boot || echo "openMosix will not start at boot. Run: systemctl enable omdiscd openmosix" >&2
    if [ -d /run/systemd/system ]; then
        systemctl start omdiscd.service openmosix.service || echo "openMosix did not start; see journalctl -u omdiscd." >&2
    fi
fi

%preun
%include %{om_boot_sh}
if [ "$1" = 0 ]; then
    units="openmosix-metrics.service openmosix.service omdiscd.service"
    if [ -d /run/systemd/system ]; then systemctl stop $units || :; else %{om_init_scripts}/openmosix stop || :; fi
    disable_at_boot $units || :
    rm -f /etc/rc.d/init.d/openmosix /etc/rc.d/init.d/omdiscd
    find /usr/lib/openmosix -name '*.opt-?.pyc' -delete || :
fi

%posttrans
# Earlier releases have made this directory.
if [ -d /etc/init.d ]; then find /etc/init.d -maxdepth 0 -type d -empty -delete || :; fi
# In earlier releases the init scripts were files of the package, which rpm has just removed.
%include %{om_boot_sh}
%{om_link_init_scripts}
# The first release deletes all bytecode when it is replaced, after this package has been unpacked.
if [ -z "$(find /usr/lib/openmosix/venv/lib -name '*.pyc' -print -quit)" ]; then
    /usr/lib/openmosix/venv/bin/python -m compileall -q --invalidation-mode checked-hash /usr/lib/openmosix/venv/lib || :
fi
%include %{om_daemon_sh}
resume_daemon || :

%files
%config(noreplace) /etc/profile.d/openmosix.sh
%config(noreplace) /etc/ufw/applications.d/openmosix
/usr/bin/*
/usr/lib/NetworkManager/dispatcher.d/pre-down.d/openmosix
/usr/lib/firewalld/services/openmosix.xml
/usr/sbin/omdiscd
/usr/lib/openmosix
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
%doc /usr/share/doc/openmosix
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/openmosix
/usr/share/polkit-1/rules.d/60-openmosix.rules
/usr/share/man/man*/*
