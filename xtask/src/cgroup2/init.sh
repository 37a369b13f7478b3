#!/bin/bash
# The first process of a user-mode Linux machine. It starts on the host's read-only root, moves to an empty disk that
# borrows the host's programs, and runs tests, JOBS at a time. All machines share the files beside it:
#
#   directories  the source tree, the Rust toolchain and Cargo's home. Changes to them stay in the machine
#   programs     files to copy at boot, so that a build on the host does not disturb the run
#   tests        a line for each test: its number, directory, program and name, separated by tabs
#   large-tests  the same for the tests with several nodes, which run one at a time
#
# The machine that creates the directory NUMBER runs that test, and writes `log` and `status` there. In its own
# directory, MACHINE, it writes `heartbeat` every few seconds, and `finished` at the end.
set -euo pipefail
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin HOME=/root
exchange=$(dirname "$0")
{ read -r workspace && read -r toolchain && read -r CARGO_HOME; } <"$exchange/directories"

mount -t proc proc /proc
mount -t tmpfs tmpfs /sys
mount --mkdir -o noatime,nobarrier,noinit_itable /dev/ubda /sys/root
cd /sys/root
mkdir -p dev home mnt opt proc root run srv sys usr exchange var/{cache,lib/dpkg,log}
mkdir -m 1777 tmp var/tmp
ln -s usr/{bin,sbin,lib,lib64} .
ln -s /run var/run
cp -a /etc .
mount --bind /usr usr
mount --bind /var/lib/dpkg var/lib/dpkg
# The option has another syntax in the new mount API, which some versions of util-linux use.
busybox mount -t hostfs -o "$exchange" none exchange
for directory in "$workspace" "${workspace%/*}/shared" "$toolchain" "$CARGO_HOME"; do
  [ -d "$directory" ] || continue
  layer=$(mktemp -d layer-XXXXXX)
  mkdir "$layer"/{upper,work}
  mount --mkdir -t overlay -o "lowerdir=$directory,upperdir=$layer/upper,workdir=$layer/work" overlay ".$directory"
done
mount --no-mtab --move /dev dev
mount --no-mtab --move /proc proc
pivot_root . mnt
umount --lazy /mnt

# The rest is set up as systemd does it.
mount -t sysfs sysfs /sys
mount -t tmpfs -o mode=755 tmpfs /run
mount --mkdir -t tmpfs tmpfs /dev/shm
mount --mkdir -t devpts -o gid=5,mode=620 devpts /dev/pts
mount -t cgroup2 -o nsdelegate,memory_recursiveprot cgroup2 /sys/fs/cgroup
mount --make-rshared /
ln -s /proc/self/fd /dev/fd
ln -s fd/0 /dev/stdin
ln -s fd/1 /dev/stdout
ln -s fd/2 /dev/stderr
echo +cpu +memory +pids >/sys/fs/cgroup/cgroup.subtree_control
mkdir /sys/fs/cgroup/user.slice
echo $$ >/sys/fs/cgroup/user.slice/cgroup.procs
ulimit -Hn 1048576
hostname localhost
ip link set lo up
mkswap --quiet /dev/ubdb
swapon /dev/ubdb

while echo >"/exchange/$MACHINE/heartbeat"; do sleep 5; done &
xargs -d '\n' touch --no-create </exchange/programs
# Cargo prefers rustup's proxies in its home, which do not work here, unless PATH puts them later.
export PATH=$workspace/target/tools:$toolchain/bin:$PATH:$CARGO_HOME/bin CARGO_HOME CARGO_NET_OFFLINE=true GOGC=400
# The clone may belong to the user who ran sudo.
printf '[safe]\n\tdirectory = "%s"\n' "$workspace" >/root/.gitconfig

run_test() {
  mkdir "/exchange/$1" 2>/dev/null || return 0
  cd "$2"
  timeout --verbose --kill-after=10 20m "$3" --include-ignored --nocapture --exact "$4" </dev/null &>"/exchange/$1/log"
  echo "$? $SECONDS" >"/exchange/$1/status"
}
export -f run_test
run_tests() { tr '\t' '\n' | xargs -r -d '\n' -n 4 -P "$1" bash -c 'run_test "$@"' bash; }
run_tests 1 </exchange/large-tests
run_tests "$JOBS" </exchange/tests
touch "/exchange/$MACHINE/finished"
busybox poweroff -nf
