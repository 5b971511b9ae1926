# `make rpm` packs what `make install` puts into target/package. It defines hafen_version and hafen_files.

# The program is stripped already.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
# The examples have scripts for services that a node need not have.
%global __requires_exclude_from ^/usr/share/doc/

Name: hafen
Version: %{hafen_version}
Release: 1%{?dist}
Summary: A declarative, git-driven high-availability cluster manager
License: MIT OR Apache-2.0
Requires: git-core >= 2.36
Recommends: dbus, iproute, resource-agents, fence-agents-all

%description
hafen keeps services running on a few machines, as YAML files in git describe them.

%install
cp -a %{hafen_files}/. %{buildroot}

# Starts and restarts nothing: a new node needs `hafen init` or `join` first, and nodes are upgraded one at a time.
%post
if command -v systemd-sysusers >/dev/null; then systemd-sysusers hafen.conf; fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    if systemctl -q is-active hafen.service; then
        echo "The previous version is still running. Install this one on every node, then run \`hafen upgrade\`."
        echo "To stop it before that, run \`hafen agent --stop\`."
    fi
fi

# Moves the services away first: the others fence a node whose daemon vanishes. /var/lib/hafen stays.
%preun
set -e
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    if systemctl -q is-active hafen.service; then hafen agent --stop --timeout 10m; fi
    systemctl -q disable --now hafen.service
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl daemon-reload; fi

%files
/usr/bin/hafen
/usr/lib/systemd/system/*
/usr/lib/sysusers.d/hafen.conf
/usr/share/bash-completion/completions/hafen
/usr/share/fish/vendor_completions.d/hafen.fish
/usr/share/zsh/site-functions/_hafen
/usr/share/hafen
%doc /usr/share/doc/hafen
%doc /usr/share/man/man1/*
%config(noreplace) /etc/needrestart/conf.d/hafen.conf
