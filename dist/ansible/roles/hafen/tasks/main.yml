- name: Check the variables
  ansible.builtin.assert:
    that:
      - hafen_package | length > 0
      - hafen_package is not match('https?://') or hafen_package_sha256 | length == 64
      - hafen_group in group_names
      - hafen_addresses is not string
    fail_msg: >-
      Set hafen_package, and for a URL hafen_package_sha256. The host must be in the group {{ hafen_group }},
      and hafen_addresses must be a list.
    quiet: true

- name: Install the package
  ansible.builtin.import_tasks: package.yml

- name: Open the port
  ansible.builtin.import_tasks: firewall.yml
  when: hafen_open_port | bool

- name: Create or join the cluster
  ansible.builtin.import_tasks: cluster.yml
