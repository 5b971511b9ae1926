#!/bin/bash
# `make db-vm-test`: a synchronous database loses power while a client writes. Unlike a node of the lab, a virtual
# machine then loses all that it has not synced.
#
# n1 and n2 have the database, and n3 is the witness. In even rounds both lose power, and only the replica returns at
# first. A last round shuts the primary down in order. `minInSync` keeps a slow emulated replica in sync, and the `check`
# is replaced because it would time out.
# usage: databases.sh postgresql|mariadb-replicated    HAFEN=program (target/release/hafen)   ROUNDS=4
set -euo pipefail
cd "$(dirname "$0")"
VM_PACKAGES=resource-agents,mariadb-server,mariadb-backup,postgresql ./image.sh
# shellcheck source=e2e/vm/lib.sh
. ./lib.sh
# shellcheck source=e2e/vm/steps.sh
. ./steps.sh
RECIPE=$1 ROUNDS=${ROUNDS:-4} VM_TIMEOUT=600 ADDRESS=$NET.100
CLIENT=(ip netns exec "$NS" env SLOWNESS=10 /usr/bin/python3 ../harness/databases/client.py)

finish() {
    local code=$? i
    [ -z "${POWER:-}" ] || kill "$POWER"
    [ $code = 0 ] || for i in 1 2; do VM_TIMEOUT=30 vm_sh $i "hafen status; journalctl -n 60 -u hafen -u '*-app'" || true; done
    vm_down
}

install() {
    local i
    vm_payload "${HAFEN:-../../target/release/hafen}" ../../dist/hafen*.{service,target} cluster.yaml
    for i in 1 2 3; do vm_start $i systemd fresh; done
    for i in 1 2 3; do vm_wait $i; done
    on_each "1 2 3" 'cp /opt/hafen/hafen /usr/bin; cp /opt/hafen/*.service /opt/hafen/*.target /etc/systemd/system'
    join_three
    on 1 "git init -qb main /root/m; cd /root/m; git remote add cluster /var/lib/hafen/repo.git
        sed -e 's/^  detection:/  fencing: { action: \"Off\", maxFences: 100 }\n&/' -e '/Witness/q' /opt/hafen/cluster.yaml >cluster.yaml
        hafen new service $RECIPE --name app --address $ADDRESS/24 --nodes n1,n2
        sed -i 's/^  files:/  check: [\"true\"]\n  replication: { minInSync: 1 }\n&/' app/app.yaml
        git add .; git -c user.name=admin -c user.email=admin@example.net commit -qm app; git push cluster main" >/dev/null
    wait_for "the replica is in sync" shows 'primary on n1; n2 in sync'
    if [ "$RECIPE" = postgresql ]; then
        on 1 "cd /; runuser -u postgres -- psql -q -c \"CREATE ROLE shop LOGIN PASSWORD 'hush'\" -c 'CREATE DATABASE shop OWNER shop' \
            -c '\\c shop' -c 'SET ROLE shop; CREATE TABLE orders (id bigint PRIMARY KEY)'"
    else
        on 1 "mariadb -e \"CREATE DATABASE shop; CREATE TABLE shop.orders (id bigint PRIMARY KEY);
            GRANT ALL ON shop.* TO shop IDENTIFIED BY 'hush'\""
    fi
    on_each "1 2 3" sync
}

shows() { on 3 "hafen status | grep '$1'"; }
row_count() { wc -l <"$RUN/acknowledged"; }
has_rows() { [ "$(row_count)" -ge "$1" ]; }
read_rows() { "${CLIENT[@]}" read "$RECIPE" "$ADDRESS" >"$RUN/stored"; }

trap finish EXIT
vm_down
vm_net
ip netns exec "$NS" socat -t60 "TCP-LISTEN:2324,bind=$NET.254,fork,reuseaddr" EXEC:./power.sh &
POWER=$!
install
# The client ends when this script closes its input.
exec 3> >("${CLIENT[@]}" write "$RECIPE" "$ADDRESS" >"$RUN/acknowledged")
primary=1 replica=2
for round in $(seq $((ROUNDS + 1))); do
    wait_for "the replica is in sync" shows "primary on n$primary; n$replica in sync"
    wait_for "rows are acknowledged" has_rows $(($(row_count) + 100))
    if [ "$round" -gt "$ROUNDS" ]; then
        vm_sh $primary poweroff
        wait_for "n$primary is off" is_off $primary
        on 3 "hafen events -n 30 | grep 'demoted on n$primary'"
    elif [ $((round % 2)) = 0 ]; then
        vm_off $replica
        vm_off $primary
        vm_start $replica systemd
    else
        vm_off $primary
    fi
    wait_for "the replica is promoted" shows "primary on n$replica"
    wait_for "the rows can be read" read_rows
    lost=$(comm -23 <(sort "$RUN/acknowledged") <(sort "$RUN/stored") | wc -l)
    [ "$lost" = 0 ] || fail "$lost acknowledged rows are lost"
    say "round $round: n$replica has all $(row_count) acknowledged rows"
    vm_start $primary systemd
    primary=$replica replica=$((3 - primary))
done
