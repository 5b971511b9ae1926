galaxy_info:
  role_name: hafen
  author: The hafen developers
  description: Installs hafen, and creates or extends a cluster
  license: MIT OR Apache-2.0
  min_ansible_version: "2.14"
