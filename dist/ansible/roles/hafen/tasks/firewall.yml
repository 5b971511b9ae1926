# No firewall is installed, enabled or reloaded here. A reload of nftables would also remove the rules of Balancers.
- name: Find the active firewall
  ansible.builtin.shell: |
    if firewall-cmd --state >/dev/null; then echo firewalld
    elif LC_ALL=C ufw status | grep -q 'Status: active'; then echo ufw
    elif nft list chain inet filter input >/dev/null; then echo nftables
    fi
  register: hafen_firewall
  changed_when: false
  check_mode: false

- name: Open the port in firewalld
  ansible.builtin.shell: |
    set -e
    interface=$(ip -o address show to {{ item | quote }} | cut -d ' ' -f 2)
    zones=$(firewall-cmd --get-zone-of-interface="$interface") || zones=$(firewall-cmd --get-default-zone)
    # A zone with sources comes before that of the interface.
    zones="$zones $(firewall-cmd --get-active-zones | awk '/^[^ ]/ { z = $1 } /sources:/ && z !~ /^(drop|block)$/ { print z }')"
    for zone in $zones; do
      for port in {{ hafen_port | int }}/tcp {{ hafen_port | int }}/udp; do
        for scope in "" --permanent; do
          firewall-cmd -q $scope --zone="$zone" --query-port=$port || firewall-cmd $scope --zone="$zone" --add-port=$port
        done
      done
    done
  register: hafen_firewalld
  changed_when: hafen_firewalld.stdout != ''
  loop: "{{ hafen_addresses }}"
  when: hafen_firewall.stdout == 'firewalld'

- name: Open the port in ufw
  ansible.builtin.command: ufw allow {{ hafen_port | int }}
  environment:
    LC_ALL: C
  register: hafen_ufw
  changed_when: "'Rule' in hafen_ufw.stdout"
  when: hafen_firewall.stdout == 'ufw'

- name: Open the port in nftables
  when: hafen_firewall.stdout == 'nftables'
  block:
    - name: Add the rule
      ansible.builtin.shell: >-
        nft list chain inet filter input | grep -q 'dport {{ hafen_port | int }} accept comment "hafen"' ||
        nft --echo {{ hafen_nft_rule | quote }}
      register: hafen_nft
      changed_when: hafen_nft.stdout != ''

    # Without the table, the rule would make the whole file fail at the next boot.
    - name: Check that the file for the boot has the table; otherwise set hafen_open_port to false
      ansible.builtin.command: grep -q '^table inet filter' {{ hafen_nft_file }}
      changed_when: false

    - name: Keep the rule after a reboot
      ansible.builtin.lineinfile:
        path: "{{ hafen_nft_file }}"
        regexp: comment "hafen"$
        line: "{{ hafen_nft_rule }}"
        validate: nft --check --file %s
