# Builds the files that all hosts of one test share, as an overlay layer above this machine's /etc and /usr.
# Arguments: the layer, the tools directory, this directory, and the password. LAYER/etc/ssh has the keys already.
set -eu
layer=$1 tools=$2 here=$3 password=$4
umask 022
cd "$layer"
mkdir -p usr/bin usr/sbin usr/lib usr/libexec etc/pam.d etc/sudoers.d

cp -a --no-preserve=ownership "$tools/openssh/usr/sbin/sshd" usr/sbin/
cp -a --no-preserve=ownership "$tools/openssh/usr/lib/openssh" usr/lib/
sed -i -e "s|$layer/etc/ssh|/etc/ssh|" -e '/^Sshd.*Path/d' etc/ssh/sshd_config
chmod 644 etc/ssh/identity.pub
: >etc/ssh/ssh_config

cp -a --no-preserve=ownership "$tools/sudo-package/usr/libexec/sudo" usr/libexec/
install -m 4755 "$tools/sudo-package/usr/bin/sudo" usr/bin/
printf '%s\n' 'auth required pam_unix.so nodelay' 'account required pam_unix.so' 'session required pam_permit.so' \
  >etc/pam.d/sudo
cat >etc/sudoers <<'END'
Defaults env_reset, use_pty, !fqdn, !admin_flag
Defaults secure_path="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
root ALL=(ALL:ALL) ALL
ubuntu ALL=(ALL:ALL) NOPASSWD: ALL
admin ALL=(ALL:ALL) ALL
END
chmod 440 etc/sudoers

hash=$(printf %s "$password" | openssl passwd -6 -stdin)
printf '%s\n' root:x:0:0::/root:/bin/sh 'sshd:*:990:990::/run/sshd:/bin/false' >etc/passwd
echo root:x:0: >etc/group
echo 'root:*:20000::::::' >etc/shadow
id=61000
for user in ubuntu admin guest; do
  echo "$user:x:$id:$id::/home/$user:/bin/sh" >>etc/passwd
  echo "$user:x:$id:" >>etc/group
  echo "$user:$hash:20000::::::" >>etc/shadow
  id=$((id + 1))
done
chmod 600 etc/shadow
printf '%s: files\n' passwd group shadow hosts >etc/nsswitch.conf
# The first host, which refuses queries at once.
echo 'nameserver 172.31.99.1' >etc/resolv.conf

# OpenSSL uses the CPU's SHA instructions, which saves a second for each checksum of a debug build.
mkdir usr/libexec/coreutils
cp /usr/bin/sha256sum usr/libexec/coreutils/
install /dev/stdin usr/bin/sha256sum <<'END'
#!/bin/sh
[ $# = 0 ] || exec /usr/libexec/coreutils/sha256sum "$@"
sum=$(openssl dgst -sha256 -r) && echo "${sum%% *}  -"
END

install "$here/manager.py" usr/lib/service-manager
install "$here/systemctl.py" usr/bin/systemctl
for name in bin/journalctl sbin/reboot sbin/shutdown sbin/halt sbin/poweroff; do
  ln -s /usr/bin/systemctl "usr/$name"
done

# Whiteouts hide what this machine has installed.
for path in etc/cox etc/systemd usr/local usr/bin/cox usr/lib/systemd usr/bin/systemd-run usr/bin/runsc usr/bin/crun; do
  mknod "$path" c 0 0
done
