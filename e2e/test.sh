#!/bin/bash
# Runs the tests that this machine can run, and names the others with the reason.
#
# usage: test.sh --quick     `make test`: the quick tests, and a few on real clusters
#        test.sh --rest      `make test-full`: all others, except the long ones
#        test.sh --long      `make long-test`
#        test.sh WORD...     the tests whose names contain one of these
#
# No test skips itself: without what it needs, it fails. Only this script leaves tests out, and with CI=true that is
# an error.
set -euo pipefail
cd "$(dirname "$0")/.."
CARGO=${CARGO:-cargo}
TARGETS=(--locked --workspace --lib --bins --tests)

# One test of each main subject on real daemons.
QUICK_CLUSTER_TESTS='test(/::(a_power_cut_of_the_active_node|without_a_working_fencing_device|without_a_quorum_a_service_stops)/) |
    test(/::(a_daemon_that_is_killed|a_push_that_must_not_happen|a_push_restarts_what|a_commit_that_is_not_healthy)/) |
    test(/::(units_are_resources|one_copy_is_promoted|either_node_continues|a_service_leaves_the_pulled_cable)/) |
    test(/::(a_drain_right_after_replication|a_volume_takes_the_files|each_request_reaches_its_route)/)'
# These take more than ten seconds each, and a quicker test covers their subject too.
SLOW_TESTS='test(/^tests::timing::(a_slow_voter|a_lost_leader)|each_proposed_value|one_node_survives_whatever/) |
    test(/it_refuses_real_machines|a_machine_takes_the_place_of_a_dead_one|a_primary_outlasts_a_long_tie/)'
# These take about a minute or more each, and would keep CI from ending within an hour.
LONG_TESTS='test(/a_state_and_its_export|the_survey_agrees_with_full|fifty_nodes_follow|a_flipped_byte/) |
    test(/every_edit_of_an_overlay|yaml_language_server|the_lease_of_the_voters_is_safe|each_check_fires_in_a_sabotaged/) |
    test(/an_operator_sees_acts|a_change_in_the_console|a_browser_has_its_screen|a_running_guest_gets_media/) |
    test(/::network_managers::addresses_outlast/)'

mode=${1:-}
reasons=()
filters=()
quick="(not binary(cluster) | $QUICK_CLUSTER_TESTS) - ($SLOW_TESTS) - ($LONG_TESTS)"

skip_unless() { # REASON FILTER COMMAND...: the tests of nextest's FILTER need what COMMAND checks
    if ! "${@:3}" >/dev/null 2>&1; then
        reasons+=("$1")
        filters+=("$2")
    fi
}

skip_without() { # PATH FILTER
    skip_unless "$1 is missing (see \`make deps\`)" "$2" test -e "$1"
}

large() { # skip_without|skip_unless ARGUMENT FILTER...: `make test` neither installs this nor runs its tests
    quick+=" - ($3)"
    [ "$mode" = --quick ] || "$@"
}

can_make_machines() {
    [ "$(id -u)" = 0 ] && unshare --mount --net --pid --uts --ipc --cgroup --fork true
}

has_agents_of_snapshot() {
    dpkg-query -W -f '; ${Package} ${Version}\n' resource-agents fence-agents | grep -v ' $' |
        grep -qFf - src/manifest/agents.txt
}

report_skipped() {
    local index
    for index in "${!reasons[@]}"; do
        echo "SKIPPED, because ${reasons[index]}:"
        "$CARGO" nextest list "${TARGETS[@]}" --cargo-quiet --message-format oneline -E "($wanted) & (${filters[index]})" |
            sed 's/^/    /'
    done
}

skip_unless "they need root and namespaces" 'binary(cluster) | test(as_root_)' can_make_machines
large skip_unless "the installed agents are not those of src/manifest/agents.txt" 'test(the_snapshot_of_agents)' has_agents_of_snapshot
skip_without /usr/lib/ocf/resource.d/heartbeat 'binary(cluster) | test(examples_suit_the_agents) |
    (package(hafen-agent) & test(/the_real_|real_agents_are_listed|every_tool_that_an_agent_calls/))'
large skip_without /usr/sbin/fence_ipmilan 'test(/real_agents_are_listed|a_real_agent_without|by_its_fence_agent|bmc_ipmi/)'
skip_without /usr/bin/ssh-keygen 'test(/^tests::signing::|^push::signatures::|^operate::console::/)'
skip_without /sbin/mkfs.xfs 'test(on_a_full_xfs)'
skip_without /usr/bin/gpg-agent 'test(openpgp_signatures)'
skip_without /lib/systemd/systemd 'test(/^services::(systemd|files|relocatable)::|^operate::advice::|^balancer::/) |
    test(/^lifecycle::(upgrade|packages)::|^failure::chaos::|::network_managers::/) |
    test(/a_unit_that_is_starting|a_restart_waits_neither/) | test(as_root_real_units) | test(each_local_group)'
skip_without /usr/sbin/haproxy 'test(/^balancer::|haproxy_accepts/)'
large skip_without /usr/bin/mariadb-backup 'test(/^databases::.*mariadb/)'
large skip_without /usr/bin/socat 'test(/^databases::.*mariadb/)'
large skip_without /usr/lib/python3/dist-packages/pymysql 'test(/^databases::.*mariadb/)'
large skip_without /usr/bin/redis-server 'test(/^databases::.*redis/)'
large skip_without /usr/bin/prometheus 'test(prometheus_)'
large skip_without /usr/sbin/needrestart 'test(needrestart_)'
large skip_without /usr/bin/ipmi_sim 'test(/^bmc::.*ipmi/)'
large skip_without /usr/bin/virt-xml-validate 'test(/^guests::(life|operations)::/) | test(libvirt)'
large skip_without /usr/bin/spin 'test(/^models::/)'
large skip_without /usr/bin/qemu-img 'test(an_archive_or_an_image)'
large skip_without /usr/bin/chromedriver 'test(/^operate::console::/) | test(a_browser_has_its_screen)'
large skip_without target/axe.min.js 'test(/^operate::console::/) | test(a_browser_has_its_screen)'
large skip_without target/agent-lab/usr 'test(/every_tool_that_an_agent_calls|drbdadm_takes/)'
large skip_without target/network-manager-lab/usr 'test(routine_of_network_manager)'
large skip_without target/bmc-lab/bin/sushy-emulator 'test(/^bmc::.*redfish/)'
large skip_without target/ci-lab/bin/sops 'test(/no_log_output_or_file_has_a_secret|^push::stored_secrets::|pre_commit_itself/)'
large skip_without target/schema-lab/bin/check-jsonschema 'test(/^ci::the_(workflow|template|hosts)/) | test(check_jsonschema)'
large skip_without target/schema-lab/node_modules/yaml-language-server 'test(yaml_language_server)'

if [ ${#reasons[@]} != 0 ] && [ "${CI:-}" = true ]; then
    printf 'error: CI must run every test, but some cannot run here, because %s\n' "${reasons[@]}" >&2
    exit 1
fi

case $mode in
--quick) wanted=$quick; shift ;;
--rest) wanted="all() - ($quick) - ($LONG_TESTS)"; shift ;;
--long) wanted=$LONG_TESTS; shift ;;
*) wanted='all()' ;;
esac
selected="($wanted)"
for filter in "${filters[@]}"; do selected+=" - ($filter)"; done

status=0
"$CARGO" nextest run "${TARGETS[@]}" -E "$selected" "$@" || status=$?
# nextest does not run the examples in documentation comments.
[ "$mode" != --rest ] || "$CARGO" test --locked --workspace --doc --quiet || status=$?
report_skipped
if [ "$mode" = --quick ]; then
    count=$("$CARGO" nextest list "${TARGETS[@]}" --cargo-quiet --message-format oneline -E "not ($quick)" | wc -l)
    echo "Left out: $count tests that are slow, need a large package, or run on real clusters. \`make test-full long-test\` runs them."
fi
exit "$status"
