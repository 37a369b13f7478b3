# Turns a machine that was just switched on into a host. It runs in the machine's namespaces.
# Arguments: the machine's disk, the shared layer, the shared directory, and the machine's cgroup.
# Without a cgroup, the disk is a file system of its own: syncs reach it, and it keeps its path for the data directory.
set -eu
disk=$1 layer=$2 shared=$3 group=${4:-}
name=$(hostname)
[ "$name" = "${disk##*/}" ] || { echo "boot.sh must run inside a test machine" >&2; exit 1; }
umask 022
cd "$disk"

# A node names its cgroups after its data directory, which is the same on every host. So each gets its own subtree.
mkdir /run/cgroup
for tree in $(findmnt --raw --noheadings --types cgroup,cgroup2 --output TARGET | grep ^/sys/fs/cgroup); do
  [ -n "$group" ] || break
  mkdir -p "$tree/$group"
  if [ ! -e "$tree/cgroup.controllers" ] && [ -e "$tree/cpuset.cpus" ]; then
    for file in cpuset.cpus cpuset.mems; do cat "$tree/$file" >"$tree/$group/$file"; done
  fi
  mount --bind "$tree/$group" /run/cgroup
  umount --lazy "$tree"
  mount --move /run/cgroup "$tree"
done

if [ ! -d work ]; then
  mkdir -p etc/systemd/system usr/local/bin dpkg var/lib/dpkg var/log var/cache root home opt srv
  mkdir -m 1777 tmp var/tmp
  ln -s /run var/run
  tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
  echo "$name" >etc/hostname
  printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$name" >etc/hosts
fi

# With `volatile`, an unmount does not flush the whole file system below it.
overlay() {
  rm -rf "work/$1"
  mkdir -p "work/$1"
  mount -t overlay "$1" -o "lowerdir=$2,upperdir=$disk/$1,workdir=$disk/work/$1,index=off${group:+,volatile}" "$3"
}
overlay dpkg /var/lib/dpkg var/lib/dpkg
overlay etc "$layer/etc:/etc" /etc
overlay usr "$layer/usr:/usr" /usr
mkdir /run/disk /run/shared
mount --rbind "$disk" /run/disk
mount --bind "$shared" /run/shared
cd /
umount --lazy /var/lib /var/log
for dir in var root home opt srv tmp; do mount --rbind "/run/disk/$dir" "/$dir"; done
[ -n "$group" ] || { mkdir -p "$disk"; mount --bind /run/disk "$disk"; }
umount --lazy /run/disk
mkdir -p "$shared"
mount --move /run/shared "$shared"
# This changes only the machine's view of the root file system.
mount -o remount,bind,ro /
: >/var/lib/dpkg/statoverride
for user in ubuntu admin guest; do install -d -o $user -g $user "/home/$user"; done

cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
# reboot(2) ends only the PID namespace, but this file would reach the kernel.
[ ! -e /proc/sysrq-trigger ] || mount --bind /dev/null /proc/sysrq-trigger

chmod 755 /run
mkdir -p /run/sshd /run/systemd/system
mkdir -m 1777 /run/lock
env -i /usr/lib/service-manager </dev/null >>/var/log/journal.txt 2>&1
env -i /usr/sbin/sshd -E /var/log/sshd.log </dev/null >/dev/null
until ss -Hltn 'sport = 22' | grep -q .; do
  [ $((tries = ${tries:-0} + 1)) -lt 1000 ] || { cat /var/log/sshd.log >&2; exit 1; }
  sleep 0.02
done
