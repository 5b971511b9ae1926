#!/bin/bash
# The power switch of the machines. Answers one line of fence_lab.
# shellcheck source=e2e/vm/lib.sh
. "$(dirname "$0")/lib.sh"
read -r action node
[ ! -e "$RUN/switch-is-down" ] || { echo "error: the switch is down"; exit; }
case "$action $node" in
"list all") echo n1 n2 n3 ;;
"status n"[123]) if vm_lives "${node#n}"; then echo on; else echo off; fi ;;
"off n"[123]) echo "$node" >>"$RUN/fenced" && vm_off "${node#n}" && echo ok ;;
"on n"[123]) vm_lives "${node#n}" || vm_start "${node#n}" "${VM_KIND-systemd}"; echo ok ;;
*) echo "error: $action $node" ;;
esac
