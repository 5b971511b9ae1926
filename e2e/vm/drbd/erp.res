resource erp {
  net { protocol C; ping-timeout 50; }
  disk { fencing resource-and-stonith; c-plan-ahead 0; resync-rate 50M; }
  handlers { fence-peer "sh /run/hafen/shims/hafen-fence-peer"; }
  device /dev/drbd1; disk /dev/vg0/erp; meta-disk internal;
  on n1 { address 10.79.7.1:7789; }
  on n2 { address 10.79.7.2:7789; }
}
