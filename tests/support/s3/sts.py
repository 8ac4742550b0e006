"""A loopback STS that grants every request, and records what it was asked."""

import hashlib
import re
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

_REPLY = """<{action}Response xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><{action}Result>
<Credentials><AccessKeyId>key-{id}</AccessKeyId><SecretAccessKey>secret-{id}</SecretAccessKey>
<SessionToken>token-{id}</SessionToken><Expiration>{year}-01-01T00:00:00Z</Expiration></Credentials>
<AssumedRoleUser><Arn>arn:aws:sts::123456789012:assumed-role/r/s</Arn></AssumedRoleUser>
</{action}Result></{action}Response>"""


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        call = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        if call["RoleSessionName"].startswith("botocore-session-"):  # It ends with the time.
            del call["RoleSessionName"]
        signer = re.search(r"Credential=([^/]*)/\d+/([^,]*)", self.headers.get("Authorization", ""))
        call |= {
            "path": self.path.rstrip("/"),
            "signer": signer and signer.groups(),
            "session_token": self.headers.get("X-Amz-Security-Token"),
        }
        self.server.calls.append(call)
        digest = hashlib.sha256(repr(sorted(call.items())).encode()).hexdigest()[:16]
        keys = _REPLY.format(action=call["Action"], id=digest, year=self.server.expiry_year)
        status, body = self.server.replies.pop(0) if self.server.replies else (200, keys)
        self.send_response(status)
        self.send_header("Location", "/redirected")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


@contextmanager
def loopback_sts(tls=None):
    """The keys depend on the whole request. ``replies`` replace the next responses."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        server.calls = []
        server.replies = []
        server.expiry_year = 2999
        threading.Thread(target=server.serve_forever, args=(0.005,)).start()
        try:
            yield server
        finally:
            server.shutdown()
