resource db {
  net { protocol C; ping-timeout 50; }
  disk { fencing resource-and-stonith; c-plan-ahead 0; resync-rate 50M; }
  handlers { fence-peer "sh /run/hafen/shims/hafen-fence-peer"; }
  device /dev/drbd0; disk /dev/vdc; meta-disk internal;
  on n1 { address 10.79.7.1:7788; }
  on n2 { address 10.79.7.2:7788; }
}
