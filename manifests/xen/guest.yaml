# A Xen guest on a shared disk, which migrates live and fails over.
#
# Once on each host: apt install xen-system-amd64 libvirt-daemon-system libvirt-daemon-driver-xen libxml2-utils
#
# Disable `xendomains` and `libvirt-guests`, which would start the guest by themselves, and let root log in to the other
# hosts by their names. Use PVH or HVM: Debian builds Xen without what a PV guest needs to migrate live.
#
# Without a shared disk, write `migratable: false`, add `volumes: { root: { size: 20GiB, volume: vg0 } }`, and give the
# domain the disk /dev/hafen/wiki-root.
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: wiki }
spec:
  agent: ocf:heartbeat:VirtualDomain
  nodes: [n1, n2]
  params:
    config: /etc/xen/wiki.xml
    hypervisor: xen:///system
    migration_transport: ssh
    autoset_utilization_cpu: "false"
    autoset_utilization_host_memory: "false"
    autoset_utilization_hv_memory: "false"
  files:
    /etc/xen/wiki.xml: { template: wiki.xml.j2 }
  # The guest gets a changed domain at its next start.
  onChange: Ignore
  migratable: true
  operations:
    start: { timeout: 3m }
    stop: { timeout: 3m }
    monitor: { interval: 30s, timeout: 2m }
    migrateTo: { timeout: 30m }
    migrateFrom: { timeout: 3m }
