hafen_is_deb: "{{ ansible_facts.pkg_mgr == 'apt' }}"
hafen_package_copy: "/var/cache/hafen.{{ 'deb' if hafen_is_deb else 'rpm' }}"
hafen_node_options: >-
  --name {{ hafen_node_name | quote }} --addresses {{ hafen_addresses | join(',') | quote }}
  --listen {{ hafen_port | int }}
hafen_nft_rule: >-
  insert rule inet filter input meta l4proto { tcp, udp } th dport {{ hafen_port | int }} accept comment "hafen"
hafen_nft_file: "{{ '/etc/nftables.conf' if hafen_is_deb else '/etc/sysconfig/nftables.conf' }}"
