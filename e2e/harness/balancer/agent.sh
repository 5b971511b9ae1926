#!/bin/sh
# shellcheck disable=SC2154 # hafen sets the parameters.
# An OCF agent for backend.py. A change of its parameter `version` needs a restart.
unit=${OCF_RESKEY_unit:-api}
case $1 in
start)
    systemctl -q is-active "$unit" ||
        systemd-run -q --collect --unit "$unit" python3 /srv/shared/backend.py "$OCF_RESKEY_version" ${OCF_RESKEY_port:-}
    ;;
stop) ! systemctl -q is-active "$unit" || systemctl stop "$unit" ;;
monitor) systemctl -q is-active "$unit" || exit 7 ;;
meta-data)
    echo '<resource-agent name="Api"><version>1.1</version><parameters><parameter name="version"/>'
    echo '<parameter name="unit"/><parameter name="port"/></parameters>'
    echo '<actions><action name="start"/><action name="stop"/><action name="monitor"/></actions></resource-agent>'
    ;;
*) exit 3 ;;
esac
