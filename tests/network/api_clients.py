"""API clients that measure how long a failover makes them wait. Arguments: HOST CA_FILE TOKEN.

One client writes continuously, one has an idle watch, and one connects right after the fault. None has a timeout or
keepalive, so only the servers can end their waits. The script prints "ready", takes the end of its input as the moment
of the fault, and prints the three waits in seconds.
"""

import http.client
import json
import signal
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor

HOST, CA_FILE, TOKEN = sys.argv[1:]
TLS = ssl.create_default_context(cafile=CA_FILE)
HEADERS = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/merge-patch+json"}
FAILURES = (OSError, http.client.HTTPException)


def connection():
    return http.client.HTTPSConnection(HOST, 6443, context=TLS)


def write(server):
    """Retries until a write is acknowledged, and returns how long that took."""
    start = time.monotonic()
    while True:
        try:
            patch = json.dumps({"metadata": {"annotations": {"written": str(time.monotonic())}}})
            server.request("PATCH", "/api/v1/namespaces/default", patch, HEADERS)
            response = server.getresponse()
            response.read()
            if response.status == 200:
                return time.monotonic() - start
        except FAILURES:
            server.close()
        time.sleep(0.05)


def end_of(response):
    try:
        response.read()
    except FAILURES:
        pass
    return time.monotonic()


def longest_write(server, watch):
    longest = 0
    while not watch.done():
        longest = max(longest, write(server))
        time.sleep(0.05)
    return max(longest, write(server))


signal.alarm(60)
writer, watcher, threads = connection(), connection(), ThreadPoolExecutor(2)
write(writer)
watcher.request("GET", "/api/v1/podtemplates?watch=1", headers=HEADERS)
watch = threads.submit(end_of, watcher.getresponse())
# The holder records a connection once it has lasted half a second.
for _ in range(10):
    write(writer)
    time.sleep(0.1)
assert not watch.done(), "the watch ended before the fault"
writes = threads.submit(longest_write, writer, watch)
print("ready", flush=True)
sys.stdin.read()
fault = time.monotonic()
waits = {"new": write(connection()), "open": writes.result(), "watch": max(0, watch.result() - fault)}
print(json.dumps(waits))
