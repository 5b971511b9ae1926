#!/bin/bash
# Pacemaker and Corosync on a lab node, for the benchmarks and the cut-over.
#
#   pacemaker.sh run               both daemons, in the foreground
#   pacemaker.sh rests             succeeds if all nodes are online and nothing is left to do
#   pacemaker.sh configure CONF    the quickstart, with this configuration of nginx
#   pacemaker.sh configure-faults  the same with the agent `Web`, and a power switch that needs 2 s for each call
#   pacemaker.sh add-dummy         a third resource
#   pacemaker.sh start-units       both daemons, under systemd
#   pacemaker.sh configure-db BIN  the address, /dev/shared and PostgreSQL, whose programs are in BIN
#
# Resources are monitored as often as in hafen, and the fencing device as often as `pcs stonith create` sets it up.
set -eu
[ -e /.hafen-lab-root ] || { echo "refused: this is no lab node" >&2; exit 1; }

# primitive NAME AGENT MONITOR_INTERVAL PARAMETER=VALUE...
primitive() {
    local name=$1 agent=$2 interval=$3 pair
    echo "<primitive id='$name' $agent><instance_attributes id='$name-params'>"
    for pair in "${@:4}"; do echo "<nvpair id='$name-${pair%%=*}' name='${pair%%=*}' value='${pair#*=}'/>"; done
    echo "</instance_attributes><operations><op id='$name-monitor' name='monitor' interval='$interval'/></operations></primitive>"
}

nodes=$(awk '$2 ~ /^n[0-9]$/ && !seen[$2]++ { printf "%s ", $2 }' /etc/hosts)

# configure DEVICE_LATENCY PRIMITIVE...
configure() {
    crm_attribute --type rsc_defaults --name resource-stickiness --update 1
    cibadmin --replace --scope resources --xml-text "<resources>
        $(primitive pdu "class='stonith' type='fence_lab'" 60s "pcmk_host_list=${nodes% }" "latency=$1")
        <group id='web'>
        $(primitive web-ip "class='ocf' provider='heartbeat' type='IPaddr2'" 10s ip=10.77.0.100 cidr_netmask=24 nic=eth0)
        ${*:2}
        </group></resources>"
}

configure_corosync() {
    {
        printf '%s\n' 'totem {' 'version: 2' 'cluster_name: lab' '}' 'quorum {' 'provider: corosync_votequorum'
        [ "$nodes" != 'n1 n2 ' ] || echo 'two_node: 1'
        printf '%s\n' '}' 'nodelist {'
        for i in ${nodes//n/}; do printf '%s\n' 'node {' "name: n$i" "nodeid: $i" "ring0_addr: 10.77.0.1$i" "ring1_addr: 10.78.0.1$i" '}'; done
        echo '}'
    } >/etc/corosync/corosync.conf
}

case $1 in
run)
    configure_corosync
    corosync -f &
    until corosync-cfgtool -s >/dev/null 2>&1; do sleep 0.1; done
    # This is what pacemaker.service does.
    until pacemakerd || [ $? = 100 ]; do sleep 1; done ;;
start-units)
    configure_corosync
    systemctl enable --now corosync pacemaker ;;
rests)
    sleep 1
    crm_mon -1 | grep -qF "Online: [ $nodes]" && crmadmin -S "$(crmadmin -Dq)" 2>&1 | grep -q S_IDLE ;;
configure)
    configure 0 "$(primitive web-server "class='ocf' provider='heartbeat' type='nginx'" 10s "configfile=$2")" ;;
configure-faults)
    configure 2 "$(primitive web-server "class='ocf' provider='lab' type='Web'" 10s)" ;;
configure-db)
    ocf="class='ocf' provider='heartbeat' type"
    configure 0 "$(primitive state-file "$ocf='Dummy'" 10s)" \
        "$(primitive disk "$ocf='Filesystem'" 10s device=/dev/shared directory=/srv/db fstype=ext4)" \
        "$(primitive db "$ocf='pgsql'" 10s "pgctl=$2/pg_ctl" "psql=$2/psql" pgdata=/srv/db/data socketdir=/run/postgresql)" ;;
add-dummy)
    cibadmin --create --scope resources --xml-text "$(primitive d0 "class='ocf' provider='heartbeat' type='Dummy'" 10s)" ;;
esac
