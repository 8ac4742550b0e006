"""An LDAP server (RFC 4511) with just enough of the protocol for MinIO to start."""

import socketserver
import threading
from contextlib import contextmanager

_BIND = 0x60
_BOUND = 0x61
_SEARCH = 0x63
_ENTRY = 0x64
_DONE = 0x65
_SEQUENCE = 0x30
_TEXT = 0x04
_ENUMERATED = 0x0A
_BASE = "dc=test"


def _element(tag, *parts):
    content = b"".join(parts)
    return bytes([tag, len(content)]) + content


_SUCCESS = (_element(_ENUMERATED, b"\0"), _element(_TEXT), _element(_TEXT))
_REPLIES = {
    _BIND: [_element(_BOUND, *_SUCCESS)],
    _SEARCH: [
        _element(_ENTRY, _element(_TEXT, _BASE.encode()), _element(_SEQUENCE)),
        _element(_DONE, *_SUCCESS),
    ],
}


class _Handler(socketserver.StreamRequestHandler):
    def handle(self):
        while head := self.rfile.read(2):
            size = head[1] if head[1] < 128 else int.from_bytes(self.rfile.read(head[1] - 128))
            message = self.rfile.read(size)
            id_end = 2 + message[1]
            for reply in _REPLIES.get(message[id_end], ()):
                self.wfile.write(_element(_SEQUENCE, message[:id_end], reply))


@contextmanager
def serve_directory():
    """Yield the keys of MinIO's subsystem ``identity_ldap``. The directory has no users."""
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), _Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield {
                "server_addr": f"127.0.0.1:{server.server_address[1]}",
                "server_insecure": "on",
                "lookup_bind_dn": f"cn=admin,{_BASE}",
                "lookup_bind_password": "password",
                "user_dn_search_base_dn": _BASE,
                "user_dn_search_filter": "(uid=%s)",
            }
        finally:
            server.shutdown()
