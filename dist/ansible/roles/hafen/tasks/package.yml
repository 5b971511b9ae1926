# A newer package restarts nothing. `hafen upgrade` does that, one node at a time.
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ hafen_package }}"
    dest: "{{ hafen_package_copy }}"
    mode: "0644"
  when: hafen_package is not match('https?://')

- name: Download the package
  ansible.builtin.get_url:
    url: "{{ hafen_package }}"
    checksum: "sha256:{{ hafen_package_sha256 }}"
    dest: "{{ hafen_package_copy }}"
    mode: "0644"
  when: hafen_package is match('https?://')

- name: Look for the program
  ansible.builtin.stat:
    path: /usr/bin/hafen
    get_checksum: false
  register: hafen_program

# A new machine may have no lists yet. Without a mirror, the dependencies may still be installed already.
- name: Update the lists of apt
  ansible.builtin.command: apt-get update -o Acquire::Retries=0
  changed_when: true
  failed_when: false
  when: hafen_is_deb and not hafen_program.stat.exists

# The module `apt` mishandles the alternatives among the recommended packages, which bring the agents.
- name: Install the deb
  ansible.builtin.shell: |
    wanted="installed $(dpkg-deb --field {{ hafen_package_copy }} Version)"
    [ "$(dpkg-query --show --showformat '${db:Status-Status} ${Version}' hafen)" = "$wanted" ] ||
      apt-get install --yes --install-recommends -o DPkg::Lock::Timeout=300 {{ hafen_package_copy }}
  environment:
    DEBIAN_FRONTEND: noninteractive
  register: hafen_apt
  changed_when: hafen_apt.stdout != ''
  when: hafen_is_deb

- name: Install the rpm
  ansible.builtin.dnf:
    name: "{{ hafen_package_copy }}"
    # Releases have checksums, but no signatures.
    disable_gpg_check: true
  when: not hafen_is_deb and not ansible_check_mode

# The module `user` would create an account for a mistyped name.
- name: Let the admins push
  ansible.builtin.shell: id -nG {{ item | quote }} | tr ' ' '\n' | grep -qx hafen || gpasswd --add {{ item | quote }} hafen
  register: hafen_gpasswd
  changed_when: hafen_gpasswd.stdout != ''
  loop: "{{ hafen_admins }}"
