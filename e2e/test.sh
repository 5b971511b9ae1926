#!/bin/bash
# `make test`: runs all tests that this machine can run, and names the others with the reason. Arguments go to nextest.
#
# No test skips itself: without what it needs, it fails. Only this script leaves tests out, and with CI=true that is
# an error.
set -euo pipefail
cd "$(dirname "$0")/.."
CARGO=${CARGO:-cargo}
TARGETS=(--locked --workspace --lib --bins --tests)

reasons=()
filters=()

skip_unless() { # REASON FILTER COMMAND...: the tests of nextest's FILTER need what COMMAND checks
    if ! "${@:3}" >/dev/null 2>&1; then
        reasons+=("$1")
        filters+=("$2")
    fi
}

skip_without() { # PATH FILTER
    skip_unless "$1 is missing (see \`make deps\`)" "$2" test -e "$1"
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
        "$CARGO" nextest list "${TARGETS[@]}" --cargo-quiet --message-format oneline -E "${filters[index]}" | sed 's/^/    /'
    done
}

skip_unless "they need root and namespaces" 'binary(cluster) | test(as_root_)' can_make_machines
skip_unless "the installed agents are not those of src/manifest/agents.txt" 'test(the_snapshot_of_agents)' has_agents_of_snapshot
skip_without /usr/lib/ocf/resource.d/heartbeat 'binary(cluster) | test(examples_suit_the_agents) |
    (package(hafen-agent) & test(/the_real_|real_agents_are_listed|every_tool_that_an_agent_calls/))'
skip_without /usr/sbin/fence_ipmilan 'test(/real_agents_are_listed|a_real_agent_without|by_its_fence_agent|bmc_ipmi/)'
skip_without /usr/bin/ssh-keygen 'test(/^tests::signing::|^push::signatures::|^operate::console::/)'
skip_without /usr/bin/gpg-agent 'test(openpgp_signatures)'
skip_without /lib/systemd/systemd 'test(/^services::(systemd|files|relocatable)::|^operate::advice::|^balancer::/) |
    test(/^lifecycle::(upgrade|packages)::/) |
    test(as_root_real_units) | test(each_local_group)'
skip_without /usr/sbin/haproxy 'test(/^balancer::|haproxy_accepts/)'
skip_without /usr/bin/mariadb-backup 'test(/^databases::.*mariadb/)'
skip_without /usr/bin/socat 'test(/^databases::.*mariadb/)'
skip_without /usr/lib/python3/dist-packages/pymysql 'test(/^databases::.*mariadb/)'
skip_without /usr/bin/redis-server 'test(/^databases::.*redis/)'
skip_without /usr/bin/prometheus 'test(prometheus_)'
skip_without /usr/sbin/needrestart 'test(needrestart_)'
skip_without /usr/bin/ipmi_sim 'test(/^bmc::.*ipmi/)'
skip_without /usr/bin/virt-xml-validate 'test(/^guests::(life|operations)::/) | test(libvirt)'
skip_without /usr/bin/chromedriver 'test(/^operate::console::/) | test(a_browser_has_its_screen)'
skip_without target/axe.min.js 'test(/^operate::console::/) | test(a_browser_has_its_screen)'
skip_without target/agent-lab/usr 'test(/every_tool_that_an_agent_calls|drbdadm_takes/)'
skip_without target/bmc-lab/bin/sushy-emulator 'test(/^bmc::.*redfish/)'
skip_without target/ci-lab/bin/sops 'test(/no_log_output_or_file_has_a_secret|^push::stored_secrets::|pre_commit_itself/)'
skip_without target/schema-lab/bin/check-jsonschema 'test(/^ci::the_(workflow|template|hosts)/) | test(check_jsonschema)'
skip_without target/schema-lab/node_modules/yaml-language-server 'test(yaml_language_server)'

if [ ${#reasons[@]} != 0 ] && [ "${CI:-}" = true ]; then
    printf 'error: CI must run every test, but some cannot run here, because %s\n' "${reasons[@]}" >&2
    exit 1
fi

selected='all()'
for filter in "${filters[@]}"; do selected+=" - ($filter)"; done

status=0
"$CARGO" nextest run "${TARGETS[@]}" -E "$selected" "$@" || status=$?
# nextest does not run the examples in documentation comments.
[ $# != 0 ] || "$CARGO" test --locked --workspace --doc --quiet || status=$?
report_skipped
exit "$status"
