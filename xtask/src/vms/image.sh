#!/bin/sh
# Builds the base image of `cargo xtask vms` in the current directory: disk.img, vmlinuz, initrd.img and the SSH key.
# ARCH is Debian's name of its architecture.
set -eu

packages=systemd-sysv,systemd-resolved,dbus,udev,libpam-systemd,apparmor,kmod,procps
packages=$packages,openssh-server,sudo,iproute2,curl,nftables,busybox-static,git
if [ "$ARCH" = amd64 ]; then
  packages=$packages,linux-image-cloud-amd64,docker.io,docker-cli,ufw
  # For the end-to-end tests.
  packages=$packages,crun,runsc,containernetworking-plugins,conntrack,e2fsprogs,openssl,iputils-ping
  packages=$packages,docker-registry,skopeo
else
  # 16 KiB pages, as on a Raspberry Pi 5. Indexing the drivers of real hardware takes minutes under emulation.
  packages=$packages,linux-image-arm64-16k
  for name in gpu hid iio infiniband input media net/ethernet net/wireless scsi usb; do
    set -- "$@" "--dpkgopt=path-exclude=/usr/lib/modules/*/kernel/drivers/$name/*"
  done
fi
mmdebstrap --architectures="$ARCH" --variant=apt --mode=root --include=$packages "$@" \
  --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' \
  --dpkgopt='path-exclude=/usr/lib/udev/hwdb.d/*' trixie root http://deb.debian.org/debian

ssh-keygen -q -t ed25519 -N '' -f key
install -D -m 600 key.pub root/root/.ssh/authorized_keys
# The user of `cox cluster`, as in a cloud's image. The workload has UID 1000.
chroot root useradd --uid 2000 --create-home --shell /bin/bash admin
install -D -m 644 key.pub root/home/admin/.ssh/authorized_keys
echo 'admin ALL=(ALL) NOPASSWD:ALL' | install -m 440 /dev/stdin root/etc/sudoers.d/admin

# Every machine boots this disk. Its name comes from the kernel's command line, and its address from its MAC address.
rm root/etc/hostname
: >root/etc/machine-id
for number in 1 2 3; do
  cat >root/etc/systemd/network/vm$number.network <<END
[Match]
MACAddress=52:54:00:00:00:0$number
[Network]
Address=192.168.77.$number/24
Gateway=192.168.77.254
DNS=192.168.77.254
END
  echo "192.168.77.$number vm$number" >>root/etc/hosts
done
systemctl --root=root enable systemd-networkd
# The run enables Docker on one machine. ufw is off until `ufw enable`.
[ "$ARCH" != amd64 ] || systemctl --root=root disable docker.service docker.socket containerd.service docker-registry
systemctl --root=root disable apt-daily.timer apt-daily-upgrade.timer

# An emulated machine spends most of its boot on parts that have nothing to do with the cluster.
find root/etc/apparmor.d -maxdepth 1 -type f ! -name runc -delete
mkdir -p root/etc/systemd/system-generators root/etc/systemd/system.conf.d
for name in debug getty gpt-auto hibernate-resume rc-local run ssh system-update sysv tpm2; do
  ln -s /dev/null root/etc/systemd/system-generators/systemd-$name-generator
done
for name in getty.target timers.target ldconfig.service systemd-binfmt.service systemd-journal-catalog-update.service \
  systemd-sysusers.service e2scrub_reap.service proc-sys-fs-binfmt_misc.automount sys-fs-fuse-connections.mount \
  sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount modprobe@.service user@.service; do
  ln -s /dev/null root/etc/systemd/system/$name
done
printf '[Manager]\nDefaultTimeoutStartSec=900\n' >root/etc/systemd/system.conf.d/slow.conf

cp root/boot/vmlinuz-* vmlinuz
cp root/boot/initrd.img-* initrd.img
mke2fs -q -t ext4 -d root disk.img 16G
rm -rf --one-file-system root
