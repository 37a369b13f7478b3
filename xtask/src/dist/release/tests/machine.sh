#!/bin/sh
# Makes new mount and network namespaces look like a Debian machine without cox, and serves the current directory on
# 127.0.0.1 until standard input ends. Whatever is written to /usr, dpkg's database or TMPDIR lands in /run/changes.
set -eu
# The .deb writes to /lib, which must not be the real one.
test -L /lib
# Only the served directory and the mounts below are writable.
mount --bind "$PWD" "$PWD"
cd "$PWD"
mount -o remount,bind,ro /
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/log
mkdir -p /run/work /run/bin /run/changes/usr /run/changes/tmp /run/changes/dpkg
mount -t overlay -o lowerdir=/usr,upperdir=/run/changes/usr,workdir=/run/work overlay /usr
mount --bind /run/changes/dpkg /var/lib/dpkg
rm -rf /usr/bin/cox /usr/local/bin/cox /usr/share/doc/coxswain
printf '%s\n' 'Package: dpkg' 'Status: install ok installed' 'Version: 1' 'Architecture: all' 'Maintainer: none' \
  'Description: none' >/var/lib/dpkg/status
ip link set lo up

exec python3 -c '
import http.server, sys, threading

class Handler(http.server.SimpleHTTPRequestHandler):
    def copyfile(self, source, out):
        body = source.read()
        out.write(body[: len(body) // 2] if self.path.startswith("/cut/coxswain") else body)

    def log_message(self, *args):
        pass

server = http.server.ThreadingHTTPServer(("127.0.0.1", 80), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
print("ready", flush=True)
sys.stdin.read()
'
