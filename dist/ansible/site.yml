- name: Create or extend a hafen cluster
  hosts: hafen
  become: true
  roles: [hafen]
