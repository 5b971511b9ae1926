# shellcheck shell=bash
# Steps that end the test if they fail. Needs lib.sh.

fail() { say "FAILED: $*" >&2; exit 1; }

# on I COMMANDS: like vm_sh, but fails if they do.
on() {
    local said
    # socat there can miss the end of its shell, so this does not wait for the end of the connection.
    said=$(sed '/\[exit [0-9]*\]$/q' < <(vm_sh "$1" "(set -e; $2) </dev/null; echo \"[exit \$?]\""))
    [[ $said = *"[exit 0]" ]] || fail "on n$1: $2"$'\n'"$said"
    printf %s "${said%'[exit 0]'}"
}

# on_each "I J" COMMANDS: at the same time.
on_each() {
    local i jobs=()
    for i in $1; do on "$i" "$2" >/dev/null & jobs+=($!); done
    for i in "${jobs[@]}"; do wait "$i"; done
}

wait_for() { # WHAT COMMAND...
    local deadline=$((SECONDS + VM_TIMEOUT))
    until ("${@:2}") >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "not within $VM_TIMEOUT s: $1"
        sleep "${POLL_SECONDS:-3}"
    done
}

# join_pair: makes the machines 1 and 2 a cluster. Their `at-boot` starts the daemon once /etc/joined exists.
join_pair() {
    on 1 "hafen init --name n1 --addresses $NET.1 --cluster vm; touch /etc/joined; sync" >/dev/null
    wait_for "n1 leads" on 1 'hafen token >/run/token'
    on 2 "hafen join $(on 1 'cat /run/token') --name n2 --addresses $NET.2; touch /etc/joined; sync" >/dev/null
    # shellcheck disable=SC2016 # for the machine's shell
    wait_for "both are online" on 1 '[ $(hafen status | grep -c Online) = 2 ]'
}

# join_three: makes the three machines a cluster. They need systemd and the unit of hafen.
join_three() {
    local i
    on 1 "hafen init --name n1 --addresses $NET.1 --cluster vm; systemctl enable --now hafen" >/dev/null
    for i in 2 3; do
        wait_for "n1 leads" on 1 'hafen token >/run/token'
        on $i "hafen join $(on 1 'cat /run/token') --name n$i --addresses $NET.$i; systemctl enable --now hafen" >/dev/null
    done
    wait_for "all are online" on 1 '[ $(hafen status | grep -c Online) = 3 ]'
}

# push_from I DIRECTORY MESSAGE: commits the files of a directory of this machine, and pushes them on machine I.
push_from() {
    on "$1" "rm -rf /tmp/m; git clone -q /var/lib/hafen/repo.git /tmp/m; cd /tmp/m; rm -rf /tmp/m/*
        echo $(tar -C "$2" --exclude=.git -cz . | base64 -w0) | base64 -d | tar -xz; git add -A
        git -c user.name=admin -c user.email=admin@example.net commit -qm '$3'; git push -q -o allow-removals origin HEAD:main" >/dev/null
}
