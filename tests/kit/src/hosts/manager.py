#!/usr/bin/python3 -IS
"""Stands in for systemd on a test host. It runs cox.service with Type=notify, KillMode=process and Restart=always.

Unknown verbs and options fail, so that a test cannot pass on behaviour that is not simulated.
"""

import getopt
import glob
import os
import shlex
import socket
import struct
import subprocess
import threading
import time

UNIT_DIRS = ["/etc/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system"]
ENABLED = "/etc/systemd/system/multi-user.target.wants/cox.service"
NOTIFY = "/run/systemd/notify"
JOURNAL = "/var/log/journal.txt"
CALLS = "/var/log/systemctl.txt"
# The test sees this file, and switches the machine off and on.
REBOOT_REQUEST = "/var/reboot-requested"
# For tests that inject faults: the service's process, and a file that fails every start while it exists.
PID_FILE = "/run/cox.pid"
KILLED = "/run/cox.killed"
ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "NOTIFY_SOCKET": NOTIFY}
MAX_OUTPUT = 100_000


class Failure(Exception):
    """A command failed with this message."""


def spawn(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def log(line):
    os.write(1, f"{time.time():.3f} {line.rstrip()}\n".encode())


def log_lines(pipe):
    for line in pipe:
        log(line.decode(errors="replace"))


def read_unit():
    """The last value of each setting in the unit and its drop-ins. Empty if there is no unit."""
    units = [path for folder in UNIT_DIRS for path in glob.glob(f"{folder}/cox.service")]
    if not units:
        return {}
    settings = {"FragmentPath": units[0]}
    for path in units[:1] + sorted(glob.glob(f"{UNIT_DIRS[0]}/cox.service.d/*.conf")):
        with open(path) as file:
            settings.update(line.strip().split("=", 1) for line in file if "=" in line and line[0] != "#")
    return settings


def with_fault(command):
    """The command, or the fault that builds.rs has appended to its program for this host."""
    try:
        with open(command[0], "rb") as program:
            program.seek(max(os.path.getsize(command[0]) - 200, 0))
            trailer = program.read()
    except OSError as error:
        log(f"cox.service: Failed to execute {command[0]}: {error.strerror}")
        return ["/bin/sh", "-c", "exit 203"]
    if os.path.exists(KILLED):
        return ["/bin/sh", "-c", "kill -KILL $$"]
    if f"\nfails on {socket.gethostname()}\n".encode() in trailer:
        return ["/bin/sh", "-c", "echo 'error: this build cannot run on this host'; exit 1"]
    if f"\nhangs on {socket.gethostname()}\n".encode() in trailer:
        return ["/bin/sleep", "infinity"]
    return command


class Service:
    """cox.service. Callers hold `changed`, which the methods release while they wait."""

    STATES = {"dead": "inactive", "start": "activating", "auto-restart": "activating", "running": "active",
              "stop": "deactivating"}

    def __init__(self):
        self.changed = threading.Condition()
        self.unit = read_unit()
        self.state = "dead"
        self.process = None
        self.restarts = 0
        self.status = ""
        self.is_shutting_down = False

    def enter(self, state):
        self.state = state
        self.changed.notify_all()

    def require_unit(self):
        # As in systemd, a new unit needs no reload, but a changed one does.
        self.unit = self.unit or read_unit()
        if not self.unit:
            raise Failure("Unit cox.service not found.")

    def launch(self):
        command = with_fault(shlex.split(self.unit["ExecStart"]))
        self.process = subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                                        start_new_session=True)
        with open(PID_FILE, "w") as file:
            print(self.process.pid, file=file)
        self.enter("start")
        spawn(log_lines, self.process.stdout)
        spawn(self.supervise, self.process)

    def supervise(self, process):
        code = process.wait()
        with self.changed:
            self.process = None
            os.remove(PID_FILE)
            if self.state == "stop":
                return self.changed.notify_all()
            log(f"cox.service: Main process exited, status={code}")
            self.enter("auto-restart")
            if not self.changed.wait_for(lambda: self.state != "auto-restart", float(self.unit["RestartSec"])):
                self.restarts += 1
                self.launch()

    def start(self):
        self.changed.wait_for(lambda: self.state != "stop")
        if not self.process and not self.is_shutting_down:
            self.restarts = 0
            self.launch()
        self.changed.wait_for(lambda: self.state != "start")
        if self.state != "running":
            raise Failure("Job for cox.service failed because the control process exited with error code.")

    def stop(self):
        self.changed.wait_for(lambda: self.state != "stop")
        was_running = self.state == "running"
        self.enter("stop")
        if was_running and self.unit.get("ExecStop"):
            # The command calls systemctl.
            self.changed.release()
            subprocess.run(shlex.split(self.unit["ExecStop"].replace("$$", "$")), env={"PATH": ENVIRONMENT["PATH"]})
            self.changed.acquire()
        if self.process:
            self.process.terminate()
            if not self.changed.wait_for(lambda: not self.process, float(self.unit["TimeoutStopSec"])):
                self.process.kill()
                self.changed.wait_for(lambda: not self.process)
        self.enter("dead")

    def restart(self):
        self.stop()
        self.start()

    def reboot(self):
        self.is_shutting_down = True
        self.stop()
        open(REBOOT_REQUEST, "w").close()

    def in_background(self, job):
        def run():
            with self.changed:
                try:
                    job()
                except Failure as failure:
                    log(str(failure))

        spawn(run)

    def receive_notifications(self, notify):
        while True:
            lines = notify.recv(65536).decode().splitlines()
            fields = dict(line.split("=", 1) for line in lines if "=" in line)
            with self.changed:
                self.status = fields.get("STATUS", self.status)
                if fields.get("READY") == "1" and self.state == "start":
                    self.enter("running")

    def properties(self):
        command = self.unit.get("ExecStart")
        return {
            "ActiveState": self.STATES[self.state],
            "SubState": self.state,
            "LoadState": "loaded" if self.unit else "not-found",
            "FragmentPath": self.unit.get("FragmentPath", ""),
            "MainPID": self.process.pid if self.process else 0,
            "NRestarts": self.restarts,
            "StatusText": self.status,
            "ExecStart": f"{{ path={command.split()[0]} ; argv[]={command} ; }}" if command else "",
        }


def query(service, verb, options):
    """The exit code and output of a verb that changes nothing, or None for another verb."""
    properties = service.properties()
    if verb == "is-active":
        return 0 if service.state == "running" else 3, [properties["ActiveState"]]
    if verb == "is-enabled":
        service.require_unit()
        return (0, ["enabled"]) if os.path.islink(ENABLED) else (1, ["disabled"])
    if verb == "is-system-running":
        return (1, ["stopping"]) if service.is_shutting_down else (0, ["running"])
    if verb == "show":
        names = [name for option, value in options if option in ("-p", "--property") for name in value.split(",")]
        template = "{1}" if ("--value", "") in options else "{0}={1}"
        return 0, [template.format(name, properties[name]) for name in names or properties]
    return None


def change(service, verb, options):
    if verb == "daemon-reload":
        service.unit = read_unit() or (service.unit if service.state != "dead" else {})
        return
    if verb == "reboot":
        return service.in_background(service.reboot)
    service.require_unit()
    if verb in ("enable", "disable"):
        if os.path.islink(ENABLED):
            os.remove(ENABLED)
        if verb == "enable":
            os.makedirs(os.path.dirname(ENABLED), exist_ok=True)
            os.symlink(service.unit["FragmentPath"], ENABLED)
        if "--now" not in options:
            return
        verb = "start" if verb == "enable" else "stop"
    job = {"start": service.start, "stop": service.stop, "restart": service.restart}[verb]
    return service.in_background(job) if "--no-block" in options else job()


def systemctl(service, words, uid):
    options, (verb, *units) = getopt.gnu_getopt(words, "qp:", ["quiet", "property=", "value", "now", "no-block"])
    if set(units) - {"cox", "cox.service"}:
        raise Failure(f"Unit {units[0]} not found.")
    with service.changed:
        if result := query(service, verb, options):
            return (result[0], []) if {"-q", "--quiet"} & dict(options).keys() else result
        if uid != 0:
            raise Failure("Interactive authentication required.")
        with open(CALLS, "a") as calls:
            print(verb, file=calls)
        change(service, verb, dict(options))
    return 0, []


def journalctl(words):
    options = dict(getopt.gnu_getopt(words, "u:n:o:q", ["unit=", "since=", "lines=", "output=", "no-pager"])[0])
    since = float(options.get("--since", "@0").removeprefix("@"))
    with open(JOURNAL, errors="replace") as journal:
        entries = [line.rstrip("\n").partition(" ") for line in journal]
    lines = [text for at, _, text in entries if at.replace(".", "", 1).isdigit() and float(at) >= since]
    return 0, lines[-int(options.get("--lines", options.get("-n", 0))):]


def respond(service, client):
    program, *words = client.recv(65536).decode().split("\0")
    _, uid, _ = struct.unpack("3i", client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    code, lines, errors = 1, [], ""
    try:
        if program == "journalctl":
            code, lines = journalctl(words)
        else:
            code, lines = systemctl(service, words if program == "systemctl" else [program, *words], uid)
    except Failure as failure:
        errors = f"{failure}\n"
    except (getopt.GetoptError, KeyError, ValueError) as error:
        errors = f"the stand-in for systemd does not support `{program} {shlex.join(words)}`: {error}\n"
        log(errors)
    output = "".join(f"{line}\n" for line in lines)[-MAX_OUTPUT:]
    with client:
        try:
            client.send(f"{code}\0{output}\0{errors}".encode())
        except BrokenPipeError:
            pass  # A job outlives the client that asked for it.


def main():
    notify = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notify.bind(NOTIFY)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind("/run/systemd/stand-in")
    os.chmod("/run/systemd/stand-in", 0o666)
    listener.listen()
    # The boot continues once the sockets exist.
    if os.fork():
        return
    service = Service()
    spawn(service.receive_notifications, notify)
    if service.unit and os.path.islink(ENABLED):
        service.in_background(service.start)
    while True:
        spawn(respond, service, listener.accept()[0])


main()
