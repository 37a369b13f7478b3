#!/bin/bash
# Builds user-mode Linux from Debian's source package, as `linux` in the current directory.
# OPTIONS is the text of kernel.options.
set -euo pipefail

# Backports has a kernel with the fast seccomp mode and cpusets. The host's apt sources and lists stay as they are.
mkdir -p lists/partial source
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
echo "deb [arch=amd64 signed-by=$keyring] http://deb.debian.org/debian trixie-backports main" >sources.list
apt=(-o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$PWD/lists"
  -o Dir::State::Status=/dev/null -o "Dir::Cache=$PWD" -o APT::Sandbox::User=root)
apt-get "${apt[@]}" -qq --error-on=any update
package=$(apt-cache "${apt[@]}" depends linux-source | grep -o 'linux-source-[0-9.]*')
apt-get "${apt[@]}" -qq download "$package"
dpkg --fsys-tarfile ./*.deb | tar -xO --wildcards '*/linux-source-*.tar.xz' | tar -xJ -C source --strip-components=1

# Cpusets need an SMP kernel, which makes a system call whenever it masks interrupts from other CPUs. That is over a
# third of the tests' time, and needless with one CPU. If this line stops matching, the kernel is only slower.
sed -i 's/if (sigprocmask(enable /if (uml_ncpus > 1 \&\& sigprocmask(enable /' source/arch/um/os-Linux/smp.c

grep -v '^#' <<<"$OPTIONS" | xargs printf 'CONFIG_%s\n' | sed '/=/!s/$/=y/' >options
make -s -C source ARCH=um KCONFIG_ALLCONFIG=../options allnoconfig
if grep -vxFf source/.config options >&2; then
  echo "error: $package does not accept the options above; update kernel.options" >&2
  exit 1
fi
make -s -C source ARCH=um -j"$(nproc)" linux
mv source/linux .
