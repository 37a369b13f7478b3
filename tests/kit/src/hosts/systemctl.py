#!/usr/bin/python3 -IS
"""Stands in for systemctl, journalctl and reboot on a test host: passes its arguments to manager.py."""

import _socket
import sys

manager = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
manager.connect("/run/systemd/stand-in")
manager.send("\0".join([sys.argv[0].rsplit("/")[-1], *sys.argv[1:]]).encode())
code, output, errors = (manager.recv(1 << 20) or b"1\0\0the service manager has ended\n").split(b"\0", 2)
sys.stdout.buffer.write(output)
sys.stderr.buffer.write(errors)
sys.exit(int(code))
