#!/usr/bin/dash
# The first process of the guest of `bench ingress`. The kernel's command line sets $BIN, the
# directory of `shoal` and `shoal-bench`.
export PATH=$BIN:/usr/sbin:/usr/bin:/sbin:/bin:/applets
busybox mkdir -p /applets /proc /sys /dev /run /tmp /etc /var/lib
"$(command -v busybox)" --install -s /applets
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t bpf bpf /sys/fs/bpf
echo root:x:0:0::/:/usr/bin/dash >/etc/passwd
ln -s /usr/bin/dash /usr/bin/sh
for module in /modules/*; do insmod "$module"; done
until ls /dev/vport*p1 2>/dev/null; do sleep 0.1; done
mkdir -p /dev/virtio-ports
ln -s /dev/vport*p1 /dev/virtio-ports/host
exec sh "$BIN/answer"
