#!/bin/bash
# `make distro-test`: runs a program with the packages of Debian 13, and without a network. Needs root.
#
# usage: distro.sh install       installs Debian 13 into $ROOT, unless it is there
#        distro.sh run COMMAND   runs the command with $ROOT as /; the checkout keeps its path
#
# The nodes of a lab overlay /usr, /etc and /var, so a lab that starts in that root has nodes with Debian 13.
set -euo pipefail
CHECKOUT=$(cd "$(dirname "$0")/.." && pwd)
PACKAGES=(
    systemd-sysv dbus libpam-systemd procps psmisc kmod iproute2 nftables iputils-ping perl python3 git curl openssl
    ca-certificates resource-agents fence-agents-ipmilan bc haproxy nginx postgresql redis-server mariadb-server
    mariadb-backup slapd ldap-utils chrony bind9 bind9-dnsutils python3-psycopg2 python3-pymysql python3-redis
    # This one is from Debian 12, as after an upgrade of the system.
    postgresql-15
    # These stand for RHEL.
    rpm make network-manager podman crun busybox-static drbd-utils
)
# Outside of the checkout, because the user `_apt` must reach it. Other packages give another directory.
ROOT=/var/tmp/hafen-debian-13-$(sha256sum <<<"${PACKAGES[*]}" | cut -c1-8)
MARKER=.hafen-distro-root

fail() {
    echo "error: $*" >&2
    exit 1
}

install_root() {
    [ ! -e "$ROOT/$MARKER" ] || return 0
    [ ! -e "$ROOT" ] || fail "an earlier installation was interrupted; remove $ROOT"
    # The scripts of the packages must not see the processes of this machine.
    unshare --pid --fork --mount-proc mmdebstrap --variant=apt --dpkgopt=force-unsafe-io --include="${PACKAGES[*]}" \
        --setup-hook="echo 'deb http://deb.debian.org/debian bookworm main' >\"\$1/etc/apt/sources.list.d/12.list\"" \
        --aptopt='APT::Default-Release "/^trixie/"' trixie "$ROOT"
    : >"$ROOT/etc/resolv.conf"
    echo '127.0.0.1 localhost' >"$ROOT/etc/hosts"
    touch "$ROOT/$MARKER"
}

# chroot would not do: a node calls pivot_root, and nsenter returns to the root of the namespace.
change_root() {
    [ "$(readlink /proc/self/ns/mnt)" != "$OUTER_NAMESPACE" ] || fail "this is not a new mount namespace"
    mount --bind "$ROOT" "$ROOT"
    for path in /proc /sys /dev; do mount --rbind $path "$ROOT$path"; done
    mount -t tmpfs -o mode=755 run "$ROOT/run"
    mkdir -p "$ROOT$CHECKOUT" "$ROOT/.previous"
    mount --bind "$CHECKOUT" "$ROOT$CHECKOUT"
    pivot_root "$ROOT" "$ROOT/.previous"
    cd "$CHECKOUT"
    hash -r
    [ -e "/$MARKER" ] || fail "the root was not changed"
    umount --lazy /.previous
}

case ${1:-} in
install) install_root ;;
run)
    [ -e "$ROOT/$MARKER" ] || fail "run \`e2e/distro.sh install\` first"
    OUTER_NAMESPACE=$(readlink /proc/self/ns/mnt) exec unshare --mount --net --uts --ipc "$0" run-in-namespace "${@:2}"
    ;;
run-in-namespace)
    change_root
    ip link set lo up
    # The kernel is that of the host, so nothing may set its clock or load modules.
    exec setpriv --bounding-set -sys_time,-sys_module env -i HOME=/root MINUTES="${MINUTES:-2}" LANG=C.UTF-8 PATH=/usr/sbin:/usr/bin "${@:2}"
    ;;
*) fail "usage: distro.sh install | run COMMAND..." ;;
esac
