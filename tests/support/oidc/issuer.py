"""A small issuer of workload tokens, which can rotate its key and fail."""

import json
import secrets
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from joserfc import jwk, jwt

AUDIENCE = "sos"
DISCOVERY_PATH = "/.well-known/openid-configuration"
KEYS_PATH = "/openid/v1/jwks"


class LoopbackIssuer:
    """Serves discovery and keys in a ``with`` block. ``tls`` is a certificate and its key."""

    def __init__(self, *, algorithm="RS256", tls=None, now=time.time, host="127.0.0.1", port=0):
        self._algorithm = algorithm
        self._now = now
        self._server = ThreadingHTTPServer((host, port), _Handler)
        self._server.issuer = self
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*tls)
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.host = f"{host}:{self._server.server_port}"
        self.url = f"{'https' if tls else 'http'}://{self.host}"
        self.discovery = {"issuer": self.url, "jwks_uri": self.url + KEYS_PATH}
        self.is_down = False
        self.answering = threading.Event()  # Requests hang while this is clear.
        self.answering.set()
        self.responses = {}  # path -> (status, headers, body), in place of the usual response
        self.requests = []  # paths
        self.last_post = None  # (headers, body)
        self.keys = []
        self.rotate()

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.answering.set()
        self._server.shutdown()
        self._server.server_close()

    def rotate(self, *, keep_old=False, key_id=None):
        """Sign with a new key from now on."""
        curves = {"ES256": ("EC", "P-256"), "EdDSA": ("OKP", "Ed25519")}
        kind = curves.get(self._algorithm, ("RSA", 2048))
        parameters = {"kid": key_id or secrets.token_hex(8), "use": "sig", "alg": self._algorithm}
        self.keys = [jwk.generate_key(*kind, parameters), *(self.keys if keep_old else [])]

    def token(self, *, header=None, **claims):
        """Sign a token that is valid for an hour. A value of None omits a claim or header field."""
        now = int(self._now())
        usual = {"iss": self.url, "sub": "job", "aud": AUDIENCE, "iat": now, "exp": now + 3600}
        header = {"alg": self._algorithm, "kid": self.keys[0].kid, **(header or {})}
        return jwt.encode(_given(header), _given(usual | claims), self.keys[0], [self._algorithm])

    def kubernetes_token(self, namespace="data", name="loader", **claims):
        """A token in the shape of a projected service account token."""
        shape = {
            "aud": [AUDIENCE],
            "sub": f"system:serviceaccount:{namespace}:{name}",
            "nbf": int(self._now()),
            "kubernetes.io": {"namespace": namespace, "serviceaccount": {"name": name}},
        }
        return self.token(**shape | claims)

    def github_token(self, repository="example/app", ref="refs/heads/main", **claims):
        """A token in the shape of a GitHub Actions job's."""
        shape = {
            "sub": f"repo:{repository}:ref:{ref}",
            "nbf": int(self._now()) - 300,
            "repository": repository,
            "repository_owner": repository.partition("/")[0],
            "ref": ref,
        }
        return self.token(header={"x5t": secrets.token_urlsafe(20)}, **shape | claims)

    def respond(self, path):
        self.requests.append(path)
        self.answering.wait()
        if self.is_down:
            return 503, {}, b"down"
        if path in self.responses:
            return self.responses[path]
        if path == DISCOVERY_PATH:
            return 200, {"Content-Type": "application/json"}, json.dumps(self.discovery).encode()
        if path == KEYS_PATH:
            keys = {"keys": [key.as_dict(private=False) for key in self.keys]}
            return 200, {"Content-Type": "application/jwk-set+json"}, json.dumps(keys).encode()
        return 404, {}, b""


def _given(fields):
    return {name: value for name, value in fields.items() if value is not None}


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        status, headers, body = self.server.issuer.respond(self.path)
        self.send_response(status)
        for name, value in {**headers, "Content-Length": len(body)}.items():
            self.send_header(name, value)
        try:
            self.end_headers()
            self.wfile.write(body)
        except OSError:
            self.close_connection = True  # The client has reached one of its limits.

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.issuer.last_post = (self.headers, body.decode())
        self.do_GET()

    def log_message(self, *_):
        pass
