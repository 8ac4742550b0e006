"""A client of the admin port. It shares no code with SOS, so it also pins signing and sealing."""

import hashlib
import hmac
import http.client
import json
import os
from contextlib import closing
from copy import replace
from typing import NamedTuple

from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from tests.support.cluster.nodes import ROOT_SECRET_KEY

_CIPHER_NONCE = bytes(12)


class Reply(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes


def exchange(host, port, method, path, body=b"", headers=None):
    with closing(http.client.HTTPConnection(host, port, timeout=60)) as connection:
        connection.request(method, path, body or None, headers or {})
        response = connection.getresponse()
        return Reply(response.status, response.headers, response.read())


def request(node, route, body=b"", headers=None):
    """Send ``route``, which is a method and a path."""
    return exchange(node.host, node.admin_port, *route.split(), body, headers)


def signed_request(node, route, document, secret=ROOT_SECRET_KEY, access_key=None):
    """Send a signed request, and unseal its reply."""
    challenge = json.loads(request(node, "GET /challenge").body)["challenge"]
    nonce, body = "0" * 32, json.dumps(document).encode()
    text = "\n".join((challenge, nonce, *route.split(), hashlib.sha256(body).hexdigest()))
    signature = _key(secret, "request", text.encode()).hex()
    headers = {"x-sos-challenge": challenge, "x-sos-nonce": nonce, "x-sos-signature": signature}
    if access_key:
        headers["x-sos-access-key"] = access_key
    reply = request(node, route, body, headers)
    if reply.status != 200:
        return reply
    cipher = ChaCha20Poly1305(_key(secret, "answer", text.encode()))
    return replace(reply, body=cipher.decrypt(_CIPHER_NONCE, reply.body, None))


def sealed(text):
    """Encrypt a secret for the body of a request."""
    salt = os.urandom(16)
    cipher = ChaCha20Poly1305(_key(ROOT_SECRET_KEY, "field", salt))
    return (salt + cipher.encrypt(_CIPHER_NONCE, text.encode(), None)).hex()


def _key(secret, use, data):
    return hmac.digest(secret.encode(), f"sos-admin-2 {use}\n".encode() + data, "sha256")
