- name: Check whether this host is a node
  ansible.builtin.stat:
    path: /var/lib/hafen/node.json
  register: hafen_node_file

- name: Make this host a node
  ansible.builtin.include_tasks: new_node.yml
  when: not hafen_node_file.stat.exists and not ansible_check_mode

- name: Check whether the daemon is enabled
  ansible.builtin.command: systemctl is-enabled hafen
  register: hafen_unit
  changed_when: false
  failed_when: false
  check_mode: false

# An enabled daemon that does not run was stopped by an operator, and stays stopped.
- name: Enable and start the daemon
  ansible.builtin.command: systemctl enable --now hafen
  changed_when: true
  register: hafen_start
  when: hafen_unit.rc != 0 or not hafen_node_file.stat.exists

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
  when: hafen_start is changed
