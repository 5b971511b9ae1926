#!/bin/bash
# `make vm-test`: hafen from its package, on three Debian machines with systemd, logind and PAM.
#
# n1 and n2 have DRBD, a file system, MariaDB and a unit (cluster.yaml); n3 is the witness. After each case the database
# must have every row so far, and only what the case broke may have failed or been fenced.
# usage: systemd.sh [CASE]...      KEEP=1 leaves the machines running; a run without the case `install` uses them again
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=e2e/vm/lib.sh
. ./lib.sh
# shellcheck source=e2e/vm/steps.sh
. ./steps.sh
[ $# -gt 0 ] || set -- install killed upgrade slow_stop reboot poweroff power_cut power_loss remove
VM_TIMEOUT=300

finish() {
    local code=$? i
    [ -z "${POWER:-}" ] || kill "$POWER"
    [ $code = 0 ] || for i in 1 2 3; do
        echo "--- n$i"
        VM_TIMEOUT=30 vm_sh $i 'hafen status; journalctl -n 30 -o cat -u hafen' || tail "$RUN/n$i.console"
    done
    [ -n "${KEEP:-}" ] || vm_down
}

# events KIND: those since the case began.
events() { on 3 "hafen events -n 1000 --after $INDEX" | awk -v kind="$1" '$3 == kind'; }
happened() { [ -n "$(events "$1")" ]; }
serves() { on "$1" 'systemctl -q is-active shop'; }

# Waits until both disks are in use and up to date, and sets ACTIVE and OTHER.
settle() {
    wait_for "DRBD is up to date" on 1 'grep -q UpToDate/UpToDate /proc/drbd'
    wait_for "all runs" on 3 'hafen wait --for synced --timeout 1s'
    if (serves 1) 2>/dev/null; then ACTIVE=1 OTHER=2; else ACTIVE=2 OTHER=1; fi
    serves $ACTIVE
}

order() { on $ACTIVE "mariadb -e \"INSERT INTO shop.orders VALUES ('$1')\""; echo "$1" >>"$RUN/orders"; }
# last_order SECONDS NAME: see root/usr/local/sbin/shop-stop.
last_order() { on $ACTIVE "echo $1 $2 >/run/last-order"; echo "$2" >>"$RUN/orders"; }

case_install() {
    local i
    : >"$RUN/orders"
    vm_payload ../../target/debian/hafen_*.deb cluster.yaml
    for i in 1 2 3; do vm_start $i systemd fresh; done
    for i in 1 2 3; do vm_wait $i; done
    on_each "1 2 3" 'apt-get install -y /opt/hafen/hafen_*.deb'
    on_each "1 2" 'mkdir /srv/db; drbdadm create-md --force db; drbdadm up db; drbdadm wait-connect db'
    on 1 'drbdadm new-current-uuid --clear-bitmap db/0; drbdadm primary db; mkfs.ext4 -q /dev/drbd0; mount /dev/drbd0 /srv/db
        mariadb-install-db --user=mysql --datadir=/srv/db/mysql --skip-test-db --skip-name-resolve
        umount /srv/db; drbdadm secondary db' >/dev/null
    on_each "1 2" 'drbdadm down db'
    join_three
    on 1 'git init -q -b main /root/m; cd /root/m; cp /opt/hafen/cluster.yaml .; git add .
        git -c user.name=admin -c user.email=admin@example.net commit -qm cluster; git push /var/lib/hafen/repo.git main' >/dev/null
    wait_for "the database runs" on 3 "hafen events | grep -q 'shop started on n.'"
    settle
    on $ACTIVE 'mariadb -e "CREATE DATABASE shop; CREATE TABLE shop.orders (name TEXT)"'
    on_each "1 2 3" sync
}

case_killed() {
    # The agent starts it with `runuser -`, which leaves hafen's cgroup.
    on $ACTIVE 'pid=$(pidof mariadbd); grep session- /proc/$pid/cgroup; grep -qx 0 /proc/$pid/oom_score_adj; kill -9 $pid'
    VM_TIMEOUT=30 wait_for "its death is noticed" happened Failed
    FAILURES=1
}

case_upgrade() {
    on $ACTIVE 'dpkg -i /opt/hafen/hafen_*.deb; systemctl restart hafen' >/dev/null
    wait_for "the new daemon joins" happened Joined
    settle
    if happened Stopped; then fail "the upgrade stopped a service"; fi
}

case_slow_stop() {
    last_order 60 "after a minute"
    on 3 'hafen restart shop' >/dev/null
}

# go_down reboot|poweroff
go_down() {
    last_order 10 "during $1"
    vm_sh $ACTIVE "$1"
    wait_for "n$OTHER takes over" serves $OTHER
    wait_for "n$ACTIVE leaves" happened Left
}

case_reboot() { go_down reboot; }

case_poweroff() {
    go_down poweroff
    wait_for "n$ACTIVE is off" is_off $ACTIVE
    vm_start $ACTIVE systemd
}

case_power_cut() {
    vm_off $ACTIVE
    FENCED=n$ACTIVE
    wait_for "n$OTHER takes over" serves $OTHER
}

case_power_loss() {
    local i
    for i in 1 2 3; do vm_off $i; done
    for i in 1 2 3; do vm_start $i systemd; done
    vm_wait 1
}

case_remove() {
    on $ACTIVE 'apt-get remove -y hafen; test -e /var/lib/hafen/node.json' >/dev/null
    wait_for "n$OTHER takes over" serves $OTHER
    ACTIVE=$OTHER
}

if [ "$1" = install ]; then vm_down; ./image.sh; vm_net; fi
trap finish EXIT
trap 'exit 130' INT TERM
ip netns exec "$NS" socat -t60 "TCP-LISTEN:2324,bind=$NET.254,fork,reuseaddr" EXEC:./power.sh &
POWER=$!
[ "$1" = install ] || settle
for case in "$@"; do
    began=$SECONDS INDEX=0 FAILURES=0 FENCED=
    : >"$RUN/fenced"
    if [ "$case" != install ]; then
        INDEX=$(on 3 'hafen status -o json || true' | sed -n 's/^  "index": \([0-9]*\),/\1/p')
        order "before $case"
    fi
    "case_$case"
    [ "$case" = remove ] || settle
    on $ACTIVE 'mariadb -NBe "SELECT name FROM shop.orders"' | diff "$RUN/orders" - || fail "$case: rows are missing"
    [ "$(sort -u "$RUN/fenced")" = "$FENCED" ] || fail "$case: fenced: $(cat "$RUN/fenced"); expected: ${FENCED:-none}"
    failed=$(events Failed)
    [ "$(grep -c . <<<"$failed")" = $FAILURES ] || fail "$case: $failed"
    say "$case: passed in $((SECONDS - began)) s, n$ACTIVE has the database"
done
say "all passed in $SECONDS s"
