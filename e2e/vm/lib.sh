# shellcheck shell=bash
# Virtual machines for tests that need a kernel of their own. Sourced by bash; see image.sh for what they boot from.
#
# Each is emulated (no KVM needed), has one network card on a bridge in the network namespace $NS, and answers shell
# commands on TCP 2323 there. Nothing leaves that namespace. Processes are ended by the ids that were noted for them.
DIR=${VM_DIR:-/var/tmp/hafen-vm} NS=${VM_NS:-hafen-vm} NET=10.79.7
RUN=${VM_RUN:-$DIR/run}
mkdir -p "$RUN"

say() { echo "[$(date +%T)] $*"; }
now() { date +%s.%N; }
since() { awk -v a="$1" -v b="$(now)" 'BEGIN { printf "%.1f", b - a }'; }

# vm_net: the bridge of the machines.
vm_net() {
    ip netns list | grep -qw "$NS" && return
    ip netns add "$NS"
    ip -n "$NS" link set lo up
    ip -n "$NS" link add br0 type bridge
    ip -n "$NS" addr add "$NET.254/24" dev br0
    ip -n "$NS" link set br0 up
}

# vm_payload FILE...: the disk that every machine sees, read-only, at /opt/hafen.
vm_payload() {
    rm -rf "$RUN/payload" "$RUN/payload.ext4"
    mkdir -p "$RUN/payload"
    cp "$@" "$RUN/payload/"
    truncate -s $(($(du -sm "$RUN/payload" | cut -f1) * 5 / 4 + 16))M "$RUN/payload.ext4"
    mkfs.ext4 -q -F -O ^has_journal -d "$RUN/payload" "$RUN/payload.ext4"
    rm -rf "$RUN/payload"
}

# vm_start I KIND [fresh]: starts machine I, with `systemd`, or without it: with the watchdog `i6300esb`, `softdog` or
# `ipmi_watchdog`, or as a host of `xen`. `fresh` forgets what its disks held. /dev/vdc is its own, and /dev/vdd is
# $RUN/shared if that exists.
vm_start() {
    local i=$1 r=$RUN/n$1 options=(-no-reboot) cpu=Nehalem boot="VM_INIT=/usr/local/sbin/vm-init vm.watchdog=$2"
    local card=virtio-net-pci drives=("$r.img,format=qcow2" "$RUN/payload.ext4,format=raw,file.locking=off" "$r.data,format=raw") n
    if [ "${3:-}" = fresh ]; then
        qemu-img create -q -f qcow2 -F raw -b "$DIR/base.ext4" "$r.img"
        qemu-img create -q -f raw "$r.data" "${VM_DATA_SIZE:-128M}"
    fi
    case $2 in
    systemd) options=() boot=VM_INIT=/sbin/init ;;
    i6300esb) options+=(-device i6300esb -action watchdog=poweroff) ;;
    # A timer of a guest's kernel is refused as evidence. This guest says that it is none, and nobody pauses it.
    softdog) cpu=Nehalem,-hypervisor ;;
    # The driver is loaded with a pretimeout, as `hpwdt` is by default.
    ipmi_watchdog)
        options+=(-device "ipmi-bmc-sim,id=bmc" -device "isa-ipmi-kcs,bmc=bmc")
        boot="vm.watchdog=ipmi_si $boot ipmi_watchdog.pretimeout=1"
        ;;
    # The first domain of Xen cannot use virtio.
    xen) cpu=qemu64,+svm,+npt card=e1000 boot=VM_INIT=/usr/local/sbin/vm-init ;;
    esac
    boot+=" quiet root=/dev/vda mitigations=off norandmaps no_timer_check cryptomgr.notests random.trust_cpu=on audit=0"
    boot+=" selinux=0 apparmor=0 net.ifnames=0 vm.host=n$i vm.ip=$NET.$i"
    if [ "$2" = xen ]; then
        options+=(-m 1400 -kernel "$DIR/xen" -initrd "$DIR/vmlinux console=hvc0 $boot,$DIR/initrd-xen"
            -append "console=com1 dom0_mem=768M,max:768M bootscrub=0 spec-ctrl=no xpti=no pv-l1tf=no")
    else
        # The clock is read from the emulated HPET: the TSC is calibrated at boot, and on a busy machine it then runs
        # several times too fast.
        options+=(-m "${VM_MEMORY:-512}" -kernel "$DIR/vmlinuz" -initrd "$DIR/initrd.gz" -device virtio-rng-pci
            -append "console=ttyS0 tsc=unstable clocksource=hpet $boot")
    fi
    [ ! -e "$RUN/shared" ] || drives+=("$RUN/shared,format=raw,file.locking=off")
    for n in "${!drives[@]}"; do
        options+=(-drive "file=${drives[n]},if=none,id=d$n,cache=unsafe")
        if [ "$2" = xen ]; then options+=(-device "ide-hd,bus=ide.$n,drive=d$n"); else options+=(-device "virtio-blk-pci,drive=d$n"); fi
    done
    ip -n "$NS" link show "n$i" >/dev/null 2>&1 || ip -n "$NS" tuntap add "n$i" mode tap
    ip -n "$NS" link set "n$i" master br0 up
    # VM_NICE: a test of timing on a machine that is busy otherwise may want less than 0.
    ip netns exec "$NS" nice -n "${VM_NICE:-0}" qemu-system-x86_64 -name "hafen-n$i" -accel tcg -M q35 -cpu "$cpu" -nodefaults \
        -display none -netdev "tap,id=nn,ifname=n$i,script=no,downscript=no" -device "$card,netdev=nn,mac=52:54:00:79:07:0$i,romfile=" \
        "${options[@]}" -monitor "unix:$r.monitor,server=on,wait=off" -serial "file:$r.console" -pidfile "$r.pid" >"$r.err" 2>&1 </dev/null &
    disown
}

# vm_monitor I stop|cont: pauses or resumes a machine, together with its clocks and its watchdog.
vm_monitor() { echo "$2" | socat - "UNIX:$RUN/n$1.monitor" >/dev/null; }

# vm_sh I COMMANDS: runs them there and prints what they say.
vm_sh() {
    local i=$1
    shift
    printf '%s\n' "$*" | ip netns exec "$NS" timeout "${VM_TIMEOUT:-60}" socat -t"${VM_TIMEOUT:-60}" - \
        "TCP:$NET.$i:2323,connect-timeout=3"
}

# vm_wait I: until it answers.
vm_wait() {
    local deadline=$((SECONDS + 240))
    until echo 'echo up' | ip netns exec "$NS" timeout 3 socat -t3 - "TCP:$NET.$1:2323,connect-timeout=1" 2>/dev/null | grep -q up; do
        [ $SECONDS -lt $deadline ] || { echo "n$1 did not boot; the end of its console:" >&2; tail -5 "$RUN/n$1.console" >&2; return 1; }
        sleep 0.5
    done
}

vm_lives() { [ -e "$RUN/n$1.pid" ] && grep -qsa "hafen-n$1" "/proc/$(cat "$RUN/n$1.pid")/cmdline"; }
is_off() { ! vm_lives "$1"; }
vm_off() { while vm_lives "$1"; do kill -9 "$(cat "$RUN/n$1.pid")"; sleep 0.2; done; }
vm_cut() { ip -n "$NS" link set "n$1" nomaster; }
vm_heal() { ip -n "$NS" link set "n$1" master br0; }
# vm_isolate on|off: cuts only the link between the machines 1 and 2.
vm_isolate() { local i; for i in 1 2; do ip netns exec "$NS" bridge link set dev "n$i" isolated "$1"; done; }

# vm_down: ends the machines and takes the network away.
vm_down() {
    local i
    for i in 1 2 3; do vm_off $i; done
    ip netns del "$NS" 2>/dev/null || true
}
