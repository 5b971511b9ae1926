- name: Refuse a machine that has left its cluster
  ansible.builtin.shell: |
    for archive in /var/lib/hafen/left-*; do
      [ ! -e "$archive" ] || { echo "Remove this host from the inventory, or delete $archive." >&2; exit 1; }
    done
  changed_when: false

# All hosts of the group are asked, also those outside of `--limit`. Otherwise a new host could create a second cluster,
# and both would run the services.
- name: Find the nodes of the cluster
  ansible.builtin.shell: |
    if [ ! -e /var/lib/hafen/node.json ]; then echo new
    elif systemctl -q is-active hafen; then echo running
    else echo stopped
    fi
  delegate_to: "{{ item }}"
  loop: "{{ groups[hafen_group] }}"
  register: hafen_hosts
  changed_when: false
  ignore_unreachable: true

- name: Choose the node that admits this one
  vars:
    hafen_answers: "{{ hafen_hosts.results | selectattr('stdout', 'defined') | list }}"
  ansible.builtin.set_fact:
    hafen_running_nodes: "{{ hafen_answers | selectattr('stdout', 'eq', 'running') | map(attribute='item') | list }}"
    hafen_is_new_cluster: "{{ hafen_answers | selectattr('stdout', 'eq', 'new') | list | length == groups[hafen_group] | length }}"
    hafen_first_node: "{{ groups[hafen_group] | first }}"

- name: Refuse to create a second cluster
  ansible.builtin.assert:
    that: hafen_running_nodes | length > 0 or (hafen_is_new_cluster and hafen_first_node in ansible_play_batch)
    fail_msg: >-
      No running node was found in the group {{ hafen_group }}. Start one with `systemctl start hafen`.
      For a new cluster, all hosts must be reachable, and the run must include {{ hafen_first_node }}.
    quiet: true

- name: Create the cluster
  ansible.builtin.shell: >-
    /usr/bin/hafen init {{ hafen_node_options }} --cluster {{ hafen_cluster_name | quote }} &&
    systemctl enable --now hafen
  changed_when: true
  register: hafen_init
  when: hafen_is_new_cluster and inventory_hostname == hafen_first_node

- name: Join the cluster
  when: hafen_init is skipped
  block:
    - name: Get a token, which needs a quorum
      ansible.builtin.command: /usr/bin/hafen token --ttl 10m
      delegate_to: "{{ (hafen_running_nodes + [hafen_first_node]) | first }}"
      register: hafen_token
      until: hafen_token.rc == 0
      retries: 15
      delay: 2
      changed_when: true
      no_log: true

    - name: Join with the token
      ansible.builtin.shell:
        cmd: /usr/bin/hafen join - {{ hafen_node_options }} && systemctl enable --now hafen
        stdin: "{{ hafen_token.stdout }}"
      register: hafen_join
      changed_when: true
      failed_when: false
      no_log: true
      throttle: 1

    - name: Check the join
      ansible.builtin.assert:
        that: hafen_join.rc == 0
        fail_msg: "{{ hafen_join.stderr }}"
        quiet: true

- name: Wait until the node is online
  ansible.builtin.command: /usr/bin/hafen status -o json
  register: hafen_status
  vars:
    hafen_view: "{{ hafen_status.stdout | default('{}', true) | from_json }}"
  until: >-
    hafen_view.nodes | default([]) | selectattr('membership', 'eq', 'Online')
    | selectattr('name', 'eq', hafen_view.node | default('')) | list | length > 0
  retries: 30
  delay: 2
  changed_when: false
  # A degraded cluster gives 1.
  failed_when: false
