# An existing node is left alone. If its daemon does not run, an operator may have stopped it.
- name: Check whether this host is a node
  ansible.builtin.stat:
    path: /var/lib/hafen/node.json
  register: hafen_node_file

- name: Make this host a node
  ansible.builtin.include_tasks: new_node.yml
  when: not hafen_node_file.stat.exists and not ansible_check_mode
