"""Adds to the registry on port 5000 what Debian's lacks: the referrers API, and a login for names with `private`."""

import hashlib
import http.client
import http.server
import json
import re
import socketserver

LOGIN = "Basic bWU6c2VjcmV0"  # me:secret
INDEX = "application/vnd.oci.image.index.v1+json"
referrers: dict[tuple[str, str], list[dict]] = {}


class Handler(http.server.BaseHTTPRequestHandler):
    def respond(self, status: int, headers: dict[str, str], body: bytes) -> None:
        self.send_response(status)
        for name, value in {"content-length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def read_body(self) -> bytes:
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return body

    def list_referrers(self, repository: str, digest: str, start: int) -> None:
        entries, headers = referrers.get((repository, digest), []), {"content-type": INDEX}
        # One entry on each page, except for cosign, which reads only the first.
        if "cosign" not in (self.headers["User-Agent"] or ""):
            if start + 1 < len(entries):
                headers["link"] = f'</v2/{repository}/referrers/{digest}?start={start + 1}>; rel="next"'
            entries = entries[start : start + 1]
        self.respond(200, headers, json.dumps({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries}).encode())

    def handle_any(self) -> None:
        body = self.read_body()
        if "private" in self.path and self.headers["Authorization"] != LOGIN:
            return self.respond(401, {"www-authenticate": 'Basic realm="test"'}, b"")
        if found := re.match(r"/v2/(.+)/referrers/([^?]+)(?:\?start=(\d+))?", self.path):
            return self.list_referrers(found[1], found[2], int(found[3] or 0))
        upstream = http.client.HTTPConnection("127.0.0.1", 5000)
        headers = {name: ", ".join(self.headers.get_all(name)) for name in self.headers if name != "Transfer-Encoding"}
        upstream.request(self.command, self.path, body or None, headers)
        response = upstream.getresponse()
        headers = {name.lower(): value for name, value in response.getheaders() if name != "Transfer-Encoding"}
        found = re.match(r"/v2/(.+)/manifests/", self.path)
        if found and response.status == 201 and "subject" in (manifest := json.loads(body)):
            entry = {"artifactType": manifest["config"]["mediaType"]}
            entry |= {key: manifest[key] for key in ("mediaType", "artifactType", "annotations") if key in manifest}
            entry |= {"digest": "sha256:" + hashlib.sha256(body).hexdigest(), "size": len(body)}
            headers["oci-subject"] = manifest["subject"]["digest"]
            referrers.setdefault((found[1], headers["oci-subject"]), []).append(entry)
        self.respond(response.status, headers, response.read())

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = handle_any


socketserver.ThreadingTCPServer(("127.0.0.1", 5001), Handler).serve_forever()
