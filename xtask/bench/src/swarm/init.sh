#!/bin/sh
# The first process of the guest of `bench swarm`. The host reads the second serial line.
export PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
(
    set -e
    mount -t cgroup2 none /sys/fs/cgroup
    mount -t tmpfs tmpfs /run
    mount --make-rshared /
    ip link set lo up
    modprobe -a veth vxlan overlay br_netfilter ip_vs ip_vs_rr xt_ipvs wireguard
    shoal-bench swarm-guest "$@"
) >/dev/ttyS1 2>&1
# QEMU ends at a reboot.
echo b >/proc/sysrq-trigger
