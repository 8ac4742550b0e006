"""Runs Caddy with the manual's Caddyfile."""

import re
import socket
import ssl
import subprocess
from contextlib import contextmanager

from tests.applications.recipes import FILES, HOST, PATH, require
from tests.support.cluster.objects import until

_GLOBAL_OPTIONS = """{
    admin off
    default_bind 127.0.0.1
    local_certs
    skip_install_trust
}
"""


@contextmanager
def serve_caddy(home, ports, health_uri=None):
    """Forward port 443 to ``ports``, and yield the certificate of Caddy's authority."""
    require("caddy")
    upstreams = "".join(f"127.0.0.1:{port} " for port in ports)
    site, count = re.subn(r"(10\.0\.0\.\d:9000 )+", upstreams, FILES["Caddyfile"])
    assert count == 1
    if health_uri:
        site = site.replace("/_sos/readyz", health_uri)
    (home / "Caddyfile").write_text(_GLOBAL_OPTIONS + site)
    authority = home / ".local/share/caddy/pki/authorities/local/root.crt"
    log = home / "caddy.log"

    def has_certificate():
        assert process.poll() is None, log.read_text()
        trust = ssl.create_default_context(cafile=authority)
        with trust.wrap_socket(socket.socket(), server_hostname=HOST) as connection:
            connection.connect(("127.0.0.1", 443))
        return True

    variables = {"PATH": PATH, "HOME": str(home)}
    with (
        log.open("w") as output,
        subprocess.Popen(["caddy", "run"], cwd=home, env=variables, stderr=output) as process,
    ):
        try:
            until(has_certificate, "Caddy serves HTTPS", 60)
            yield authority
        finally:
            process.kill()
