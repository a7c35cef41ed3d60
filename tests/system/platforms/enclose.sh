#!/bin/bash
# enclose.sh BASE-ROOT CGROUP-HIERARCHIES [SOURCE:TARGET...]
# Becomes process 1 of an enclosure, whose files are kept in the working directory. enclosure.py runs this in new namespaces.
set -euo pipefail
[[ $$ = 1 && -z $(ip -o address) ]] || exit 2
base=$1 hierarchies=$2
shift 2

mkdir -p upper work root
mount -t overlay none -o "lowerdir=$base,upperdir=upper,workdir=work" root
# Overlays cannot be written to an overlay.
for name in containers containerd kubelet machines; do
  mkdir -p "storage/$name" "root/var/lib/$name"
  mount --bind "storage/$name" "root/var/lib/$name"
done
for pair; do
  if [ -d "${pair%%:*}" ]; then mkdir -p "root${pair#*:}"; else touch "root${pair#*:}"; fi
  mount --bind -o ro "${pair%%:*}" "root${pair#*:}"
done
cd root

# Of the kernel's settings, only those of the new network namespace can be changed.
mount -t proc none proc
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro none sys
if [ -z "$hierarchies" ]; then
  mount -t cgroup2 none sys/fs/cgroup
else
  mount -t tmpfs none sys/fs/cgroup
  for name in $hierarchies; do
    mkdir "sys/fs/cgroup/${name#name=}"
    mount -t cgroup -o "${name/name=/none,name=}" none "sys/fs/cgroup/${name#name=}"
  done
fi

mount -t tmpfs -o mode=755 none run
mount -t tmpfs -o mode=755 none dev
cp -a /dev/{null,zero,full,random,urandom,tty} dev
mkdir dev/{pts,shm}
mount -t devpts -o newinstance,ptmxmode=666 none dev/pts
mount -t tmpfs none dev/shm
ln -s pts/ptmx dev/ptmx
ln -s null dev/kmsg
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin

mkdir -p mnt/host
pivot_root . mnt/host
hash -r
umount --lazy /mnt/host
mount --make-rshared /
hostname node
ip link set lo up
echo "127.0.0.1 localhost node" >/etc/hosts
echo "nameserver 127.0.0.1" >/etc/resolv.conf
echo ready
# The enclosure ends when the test closes this pipe, even if the test is killed.
exec catatonit -- cat
