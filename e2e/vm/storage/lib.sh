# shellcheck shell=bash
# What the suites of `make storage-test` share. Each runs a pair of emulated machines, and is used as SUITE.sh [CASE]...
#
# HAFEN=program (target/release/hafen)    KEEP=1 leaves the machines running, for a run without `image` and `install`
#
# A suite sets VM_KIND, and IMAGE with VM_PACKAGES unless it uses the common image. Its cases are functions `case_NAME`.
set -euo pipefail
cd "$(dirname "$0")"
SUITE=$(basename "$0" .sh)
export VM_DIR=${VM_DIR:-/var/tmp/hafen-${IMAGE:-storage}} VM_NS=hafen-storage-$SUITE VM_KIND VM_DATA_SIZE=2G VM_MEMORY=768
export VM_RUN=$VM_DIR/run-$SUITE
export VM_PACKAGES=${VM_PACKAGES:-resource-agents,mariadb-server,lvm2,xfsprogs,sg3-utils,open-iscsi,multipath-tools,ocfs2-tools,nfs-kernel-server}
# shellcheck source=e2e/vm/lib.sh
. ../lib.sh
# shellcheck source=e2e/vm/steps.sh
. ../steps.sh
# shellcheck disable=SC2034 # The suites use ADDRESS.
VM_TIMEOUT=${VM_TIMEOUT:-480} ADDRESS=$NET.100 MANIFESTS=$RUN/manifests HELPERS=()
# The machine that has the service, and the other one.
ACTIVE=1 OTHER=2

beside() { ip netns exec "$NS" "$@" </dev/null & HELPERS+=($!); }
hafen() { on $ACTIVE "hafen ${*@Q}" && echo; }
shows() { on $ACTIVE "hafen status | grep -E '$1'"; }
doc() { printf -- '---\napiVersion: hafen/v1alpha1\nkind: %s\nmetadata: { name: %s }\nspec: { %s }\n' "$@"; }
push() { push_from $ACTIVE "$MANIFESTS" "$1"; }
new_service() { "$RUN/hafen" new service "$@" --distribution debian --dir "$MANIFESTS" 2>"$RUN/said" || fail "$(cat "$RUN/said")"; }
is_mounted() { on "$1" "grep -q ' $2 ' /proc/mounts"; }
swap_roles() { ACTIVE=$OTHER OTHER=$((3 - ACTIVE)); }
nobody_was_fenced() { [ ! -s "$RUN/fenced" ] || fail "fenced: $(cat "$RUN/fenced")"; }

push_is_refused() { # TEXT_OF_THE_REASON
    if (push "Try a mistake") 2>"$RUN/said"; then fail "accepted, instead of: $1"; fi
    grep -q "$1" "$RUN/said" || fail "refused without '$1': $(cat "$RUN/said")"
}

case_image() { ../image.sh; }

# Every instruction is emulated, so all times are long.
write_cluster() { # [FIELDS [FENCE_AGENT]]
    local i
    doc Cluster vm "detection: { heartbeat: 1s, suspectAfter: ${SUSPECT_AFTER:-15s} }, fencing: { action: 'Off', maxFences: 100 },
        defaults: { operations: { start: { timeout: 3m }, stop: { timeout: 3m }, monitor: { interval: 30s, timeout: 2m } } },
        ${1:-pair: { delay: 20s \}}" >"$MANIFESTS/cluster.yaml"
    doc FencingDevice switch "agent: ${2:-fence_lab}" >>"$MANIFESTS/cluster.yaml"
    for i in 1 2; do doc Node n$i "addresses: [$NET.$i], fencing: [[switch]]"; done >>"$MANIFESTS/cluster.yaml"
}

# boot_pair [FILE]...: two new machines with these files in /opt/hafen. One named `*-boot` runs before the daemon starts.
boot_pair() {
    local i
    for i in 1 2 3; do vm_off $i; done
    ACTIVE=1 OTHER=2
    rm -rf "$MANIFESTS"
    mkdir "$MANIFESTS"
    strip -o "$RUN/hafen" "${HAFEN:-../../../target/release/hafen}"
    vm_payload "$RUN/hafen" ../../../dist/hafen*.{service,target} payload/{at-boot,writer} "$@"
    for i in 1 2; do vm_start $i "$VM_KIND" fresh; done
    for i in 1 2; do vm_wait $i; done
    on_each "1 2" 'ln -s /opt/hafen/hafen /usr/bin/hafen'
    [ "$VM_KIND" != systemd ] || on_each "1 2" 'cp /opt/hafen/*.service /opt/hafen/*.target /etc/systemd/system'
}

# The long times are pushed before n2 joins, because the machines may not keep the default ones.
join_slowly() {
    local start='touch /etc/joined; sync'
    [ "$VM_KIND" != systemd ] || start='systemctl enable --now hafen; sync'
    on 1 "hafen init --name n1 --addresses $NET.1 --cluster vm; $start" >/dev/null
    wait_for "n1 leads" on 1 'hafen token >/run/token'
    { doc Cluster vm 'detection: { heartbeat: 1s, suspectAfter: 30s }'; doc Node n1 "addresses: [$NET.1]"; } >"$MANIFESTS/cluster.yaml"
    push "Allow for slow machines"
    on 2 "hafen join $(on 1 'cat /run/token') --name n2 --addresses $NET.2; $start" >/dev/null
    wait_for "both are online" are_both_online
}

# shellcheck disable=SC2016 # for the machine's shell
are_both_online() { on $ACTIVE '[ $(hafen status | grep -c Online) = 2 ]'; }
trust_fencing() { local i; for i in 1 2; do wait_for "n$i is trusted" hafen fence trust n$i --reason "the test switches it"; done; }

# settle [DIRECTORY]: switches both machines on, waits until all is well, and finds the one that has this mount.
settle() {
    local i
    for i in 1 2; do vm_lives $i || vm_start $i "$VM_KIND"; done
    for i in 1 2; do vm_wait $i; done
    wait_for "all is well" hafen wait --for healthy --timeout 60s
    on_each "1 2" 'sync --file-system /'
    [ $# != 0 ] || return 0
    (is_mounted $ACTIVE "$1") 2>/dev/null || swap_roles
    is_mounted $ACTIVE "$1"
    if (is_mounted $OTHER "$1") 2>/dev/null; then fail "$1 is mounted twice"; fi
}

move() { hafen move "$1" --to "n$OTHER" --timeout 7m >/dev/null; swap_roles; }
cut_power() { vm_off $ACTIVE; swap_roles; }
has_one_survivor() { is_off 1 || is_off 2; }

cut_link_until_one_is_off() {
    vm_isolate on
    wait_for "one machine is off" has_one_survivor
    vm_isolate off
    vm_lives $ACTIVE || swap_roles
}

in_background() { on "$1" "setsid sh -c ${2@Q} >/dev/null 2>&1 &"; }

# start_writer I FILE: see payload/writer.
start_writer() {
    on "$1" ': >/run/acknowledged'
    in_background "$1" "exec /opt/hafen/writer $2 >>/run/acknowledged 2>/run/writer.errors"
    writer_continues "$1"
}

acknowledged() { on "$1" 'wc -l </run/acknowledged'; }
has_acknowledged() { [ "$(acknowledged "$1")" -gt "$2" ]; }
writer_continues() { wait_for "the writer on n$1 continues" has_acknowledged "$1" $(($(acknowledged "$1") + 2)); }
# has_lines I FILE COUNT: the file begins with the numbers from 1 to COUNT.
has_lines() { on "$1" "seq $3 >/tmp/expected; head -n $3 $2 | cmp - /tmp/expected"; }

finish() {
    local code=$? i
    [ $code = 0 ] || for i in 1 2; do
        echo "--- n$i"
        VM_TIMEOUT=60 vm_sh $i 'hafen status; hafen events -n 25; dmesg | tail -n 15' || tail "$RUN/n$i.console"
    done >&2
    [ ${#HELPERS[@]} = 0 ] || kill "${HELPERS[@]}" || true
    [ -n "${KEEP:-}" ] || vm_down
}

run_cases() {
    local name began
    trap finish EXIT
    trap 'exit 130' INT TERM
    [ "$1" != image ] || { vm_down; case_image; shift; }
    vm_net
    rm -f "$RUN/switch-is-down"
    beside socat -t60 "TCP-LISTEN:2324,bind=$NET.254,fork,reuseaddr" EXEC:../power.sh
    for name in "$@"; do
        began=$SECONDS
        : >"$RUN/fenced"
        "case_$name"
        say "$SUITE $name: passed in $((SECONDS - began)) s"
    done
}
