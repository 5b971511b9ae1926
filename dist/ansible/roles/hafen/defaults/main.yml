# The deb or rpm: a file on this machine, or a URL.
hafen_package: ""
# Its checksum from SHA256SUMS. A URL needs it.
hafen_package_sha256: ""
# The inventory group with all nodes of this cluster, and with no others.
hafen_group: hafen
hafen_cluster_name: "{{ hafen_group }}"
hafen_node_name: "{{ ansible_facts.hostname }}"
# One address for each network, the most important first.
hafen_addresses: ["{{ ansible_facts.default_ipv4.address }}"]
hafen_port: 7443
hafen_open_port: true
# Existing accounts that may push.
hafen_admins: []
