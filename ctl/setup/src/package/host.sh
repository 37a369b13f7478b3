# Functions that replace cox on a host. The caller sets $store, and appends a call. Each can be repeated after an
# interruption at any point.
#
#   $store/new/       the copied `package`, and its `cox`
#   $store/previous/  the `cox` that ran before an unfinished upgrade, and a `deb` with it if dpkg owns the program
set -eu
new=$store/new previous=$store/previous

fail() { echo "$*" >&2; exit 1; }
checksum() { if [ -r "$1" ]; then sha256sum <"$1" | cut -d ' ' -f 1; fi; }
version() { "$1" --version </dev/null | cut -d ' ' -f 2; }
field() { dpkg-query --show --showformat="\${$1}" coxswain; }
is_packaged() { dpkg-query --listfiles coxswain 2>/dev/null | grep -qxF -e "$1" -e "/usr$1"; }

# A link also works on a full disk. Under SELinux it would keep a label that systemd may not execute.
duplicate() {
  rm -f "$2"
  if [ ! -e /sys/fs/selinux/enforce ] && ln -L "$1" "$2" 2>/dev/null; then return; fi
  cp "$1" "$2" || { rm -f "$2"; exit 1; }
}

# running PROGRAM: the service's binary, which differs from PROGRAM if that was replaced without a restart.
running() {
  exe=/proc/$(systemctl show --property=MainPID --value cox.service 2>/dev/null || true)/exe
  if [ -e "$exe" ] && [ ! "$exe" -ef "$1" ] && systemctl is-active cox.service >/dev/null; then
    echo "$exe"
  else
    echo "$1"
  fi
}

# inspect PROGRAM: prints the fields of `Installed`, one on each line.
inspect() {
  exe=$(running "$1") sum=$(checksum "$1")
  echo "$sum"
  [ "$exe" = "$1" ] || sum=$(checksum "$exe")
  printf '%s\n' "$sum" "$(version "$exe")"
  if [ -d "$previous" ]; then echo unfinished; fi
}

# runs PROGRAM: whether the service has a process of this binary.
runs() { cmp -s "/proc/$(systemctl show --property=MainPID --value cox.service)/exe" "$1"; }

copied() { checksum "$new/package"; }

# receive KIB CHECKSUM: reads the package from standard input.
receive() {
  rm -rf "$new"
  mkdir -p "$new"
  partial=$new/partial.$$
  trap discard EXIT
  free=$(($(stat -f -c '%a * %S' "$new") / 1024))
  [ "$free" -ge "$1" ] || fail "the disk of $store has $((free / 1024)) MiB free, and needs $(($1 / 1024)) MiB"
  cat >"$partial"
  # After a lost connection, the input may end hours later.
  [ -e "$partial" ] || { trap - EXIT; fail "another run has replaced the copy"; }
  [ "$(checksum "$partial")" = "$2" ] || fail "the copy is incomplete or damaged: its checksum differs"
  mv "$partial" "$new/package"
  trap - EXIT
}

# unpack FORMAT CHECKSUM: prints what the binary reports as its version.
unpack() {
  trap discard EXIT
  rm -f "$new/cox"
  case $1 in
    deb) dpkg-deb --fsys-tarfile "$new/package" | tar -xOf - ./usr/bin/cox >"$new/cox" ;;
    tarball) tar -xzOf "$new/package" --wildcards '*/bin/cox' >"$new/cox" ;;
    binary) duplicate "$new/package" "$new/cox" ;;
  esac
  [ "$1" = binary ] || [ "$(checksum "$new/cox")" = "$2" ] || fail "the unpacked binary has the wrong checksum"
  chmod 755 "$new/cox"
  timeout 60 "$new/cox" --version </dev/null || fail "the new binary does not run on this host (exit code $?)
hint: if a library is missing, pass --package with a release's static binary. If permission is denied, check whether \
$store is mounted with noexec"
  # The host may lose power before its turn, and nothing verifies these files again.
  sync "$new/package" "$new/cox" "$new" "$store"
  trap - EXIT
}

# repack BINARY DEB: packs the installed package's files around BINARY, because dpkg keeps no copy of a package.
repack() {
  tree=$store/tree
  rm -rf "$tree"
  mkdir -p "$tree/DEBIAN" "$tree/usr/bin"
  dpkg-query --listfiles coxswain | while read -r file; do
    if [ -f "$file" ] && [ "$file" != /usr/bin/cox ]; then echo ".$file"; fi
  done | (cd / && xargs -r -d '\n' cp -p --parents -t "$tree")
  duplicate "$1" "$tree/usr/bin/cox"
  dpkg-query --control-path coxswain | while read -r file; do cp -p "$file" "$tree/DEBIAN/${file##*.}"; done
  (cd "$tree" && find -- * -type f ! -path 'DEBIAN/*' -exec md5sum {} + >DEBIAN/md5sums)
  # The suffix sorts before the release's own package, whose other files this one lacks.
  if cmp -s "$1" /usr/bin/cox; then number=$(field Version); else number=$(version "$1")~binary; fi
  dpkg-query --status coxswain |
    sed -e '/^Status:/d' -e '/^Config-Version:/d' -e "s/^Version:.*/Version: $number/" >"$tree/DEBIAN/control"
  dpkg-deb -Znone --build "$tree" "$2" >/dev/null
  rm -rf "$tree"
}

install_deb() {
  selection=$(field db:Status-Want 2>/dev/null || true) attempts=0
  # Captured, so that a lost connection does not interrupt dpkg. unattended-upgrades may hold its lock for minutes.
  until output=$(dpkg --install "$1" 2>&1 </dev/null); do
    [ $? = 2 ] && echo "$output" | grep -qw lock && [ $((attempts += 1)) -lt 150 ] || fail "$output"
    sleep 2
  done
  if [ "$selection" = hold ]; then echo coxswain hold | dpkg --set-selections; fi
}

# install_binary BINARY PROGRAM: after a power cut, PROGRAM is either binary, and complete.
install_binary() {
  if [ "$1" -ef "$2" ]; then return; fi
  mkdir -p "${2%/*}"
  duplicate "$1" "$2.new"
  sync "$2.new"
  mv -f "$2.new" "$2"
  sync "${2%/*}"
}

# keep PROGRAM: saves what `restore` needs, unless an interrupted upgrade has.
keep() {
  if [ -d "$previous" ]; then return; fi
  rm -rf "$previous.partial"
  mkdir -p "$previous.partial"
  duplicate "$(running "$1")" "$previous.partial/cox"
  if is_packaged "$1"; then repack "$previous.partial/cox" "$previous.partial/deb"; fi
  sync "$previous.partial"/* "$previous.partial"
  mv "$previous.partial" "$previous"
  sync "$store"
}

# replace FORMAT PROGRAM
replace() {
  if [ "$1" = deb ] && { is_packaged "$2" || [ ! -e "$2" ]; }; then
    install_deb "$new/package"
  elif is_packaged "$2"; then
    repack "$new/cox" "$new/deb"
    install_deb "$new/deb"
  else
    install_binary "$new/cox" "$2"
  fi
}

# restore PROGRAM
restore() {
  # First, because a full disk may be why the upgrade failed.
  discard
  if [ -f "$previous/deb" ]; then
    if cmp -s "$previous/cox" "$1" && [ "$(field db:Status-Status)" = installed ]; then return; fi
    install_deb "$previous/deb"
  elif [ -d "$previous" ]; then
    install_binary "$previous/cox" "$1"
  fi
}

# unpack_rest PREFIX: a power cut or a full disk must not truncate the unit. The next run repairs any other file.
unpack_rest() {
  unit=$1/lib/systemd/system/cox.service
  tar -C "$1" --strip-components=1 --exclude='*/bin/cox' --transform='s|/system/cox.service$|&.new|' -xzf "$new/package"
  sync --file-system "$1"
  if [ -e "$unit.new" ]; then mv -f "$unit.new" "$unit"; sync "${unit%/*}"; fi
}

# link_for_sudo PROGRAM SUDOERS LINK: RHEL's secure_path lacks /usr/local/bin, so `sudo cox` would not be found.
link_for_sudo() {
  paths=$(grep -rhsE '^[[:space:]]*Defaults.*secure_path' "$2" "$2.d" || true)
  case $paths in
    '' | *"${1%/*}"*) ;;
    # /usr may be read-only.
    *) [ -e "$3" ] || ln -s "$1" "$3" || true ;;
  esac
}

# complete FORMAT PROGRAM: a tarball's other files come last, so that a rollback need not undo them.
complete() {
  if [ "$1" = tarball ] && [ "$2" = /usr/local/bin/cox ]; then
    unpack_rest /usr/local
    systemctl daemon-reload
  fi
  if [ "$2" = /usr/local/bin/cox ]; then link_for_sudo "$2" /etc/sudoers /usr/sbin/cox; fi
  forget
}

forget() {
  discard
  # If a power cut brought it back, a later upgrade would roll back to this binary.
  if [ -d "$previous" ]; then mv "$previous" "$previous.partial"; sync "$store"; fi
  discard
}

discard() {
  rm -rf "$new" "$store/tree" "$previous.partial"
  rmdir "$store" 2>/dev/null || true
}
