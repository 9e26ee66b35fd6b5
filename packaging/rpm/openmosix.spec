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

%description
Every machine runs one daemon. The daemons find each other and move running, unmodified processes to where they run
best; a process that has moved keeps its PID, terminal, files and sockets at its home node. The commands are those of
openMosix: migrate, mosctl, mosrun, mosmon, mps, mtop, setpe, showmap.

%install
cp -a %{stage}/. %{buildroot}/
mkdir -p %{buildroot}/usr/lib/systemd
mv %{buildroot}/lib/systemd/system %{buildroot}/usr/lib/systemd/system
rm -rf %{buildroot}/lib
# /etc/init.d is a link that belongs to chkconfig. A directory there breaks that package.
mkdir -p %{buildroot}/etc/rc.d
if [ -d %{buildroot}/etc/init.d ]; then mv %{buildroot}/etc/init.d %{buildroot}/etc/rc.d; fi

%pre
%include %{om_daemon_sh}
if [ "$1" -gt 1 ]; then pause_daemon /usr/lib/openmosix || :; fi

%post
getent group openmosix >/dev/null || groupadd --system openmosix
install -d -m 755 /etc/openmosix /var/lib/openmosix
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
if [ "$1" -gt 1 ]; then
    : # The daemon starts again after the transaction.
elif [ -d /run/systemd/system ]; then
    systemctl enable --now omdiscd.service openmosix.service || :
elif command -v chkconfig >/dev/null; then
    chkconfig --add openmosix
fi

%preun
if [ "$1" = 0 ]; then
    if [ -d /run/systemd/system ]; then
        systemctl disable --now openmosix-metrics.service openmosix.service omdiscd.service || :
    else
        /etc/rc.d/init.d/openmosix stop || :
        if command -v chkconfig >/dev/null; then chkconfig --del openmosix; fi
    fi
    find /usr/lib/openmosix -name '*.opt-?.pyc' -delete || :
fi

%posttrans
# Earlier releases have made this directory.
if [ -d /etc/init.d ]; then find /etc/init.d -maxdepth 0 -type d -empty -delete || :; fi
# Release 0.1.0 deletes all bytecode when it is replaced, after this package has been unpacked.
/usr/lib/openmosix/venv/bin/python -m compileall -q --invalidation-mode checked-hash /usr/lib/openmosix/venv/lib || :
%include %{om_daemon_sh}
resume_daemon || :

%files
%config(noreplace) /etc/rc.d/init.d/*
%config(noreplace) /etc/profile.d/openmosix.sh
%config(noreplace) /etc/ufw/applications.d/openmosix
/usr/bin/*
/usr/lib/NetworkManager/dispatcher.d/pre-down.d/openmosix
/usr/lib/firewalld/services/openmosix.xml
/usr/sbin/omdiscd
/usr/lib/openmosix
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/openmosix
/usr/share/polkit-1/rules.d/60-openmosix.rules
/usr/share/man/man*/*
