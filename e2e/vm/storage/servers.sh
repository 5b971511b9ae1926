#!/bin/bash
# servers.sh DIRECTORY ADDRESS: Debian's servers of Ceph and GlusterFS, with one of each part, for ceph.sh.
#
# It must be the first process of new PID and mount namespaces, so that the servers end with it. It creates
# DIRECTORY/ready when they work.
set -eux
[ $$ = 1 ] || { echo "run this with unshare --pid --mount" >&2; exit 64; }
cd "$1"
for directory in /var/lib/glusterd /var/log /run; do mount -t tmpfs servers "$directory"; done
mkdir -p /var/log/{ceph,glusterfs} /run/{ceph,gluster} mon osd brick

export CEPH_CONF=$PWD/server.conf
FSID=$(cat /proc/sys/kernel/random/uuid)
printf '%s\n' '[global]' "fsid = $FSID" "mon_host = $2" >ceph.conf
{ cat ceph.conf; printf '%s\n' "keyring = $PWD/keyring" "public_addr = $2" "mon_data = $PWD/mon" "osd_data = $PWD/osd" \
    'osd_objectstore = memstore' 'osd_pool_default_size = 1' 'osd_crush_chooseleaf_type = 0' 'mon_data_avail_crit = 0'; } >"$CEPH_CONF"
ceph-authtool --create-keyring keyring --gen-key --name mon. --cap mon 'allow *'
for name in client.admin osd.0 mds.a; do
    ceph-authtool keyring --gen-key --name $name --cap mon 'allow *' --cap osd 'allow *' --cap mds 'allow *' --cap mgr 'allow *'
done
monmaptool --create --fsid "$FSID" --addv a "[v2:$2:3300,v1:$2:6789]" monmap
ceph-mon --id a --mkfs --monmap monmap
ceph-mon --id a
ceph osd create
ceph-osd --id 0 --mkfs
ceph-osd --id 0
for pool in disks files metadata; do ceph osd pool create $pool 1; done
rbd pool init disks
ceph fs new shared metadata files
ceph-mds --id a
ceph auth get-or-create client.hafen mon 'profile rbd, allow r' osd 'profile rbd pool=disks, allow rw pool=files' mds 'allow rw' \
    >ceph.client.hafen.keyring

glusterd
until gluster pool list; do sleep 1; done
gluster --mode=script volume create shared "$2:$PWD/brick/shared" force
gluster volume start shared
touch ready
sleep infinity
