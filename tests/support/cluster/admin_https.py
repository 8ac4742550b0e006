"""A single node whose admin port has HTTPS and ``--admin-auth all``."""

import http.client
import ssl
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.cluster.nodes import MASTER_KEY, Cluster, TestNode
from tests.support.s3.tls import make_signed_certificate

TOKEN = "token-of-the-admin-port"
DOMAIN = "console.test"  # The certificate also names 127.0.0.1.


@dataclass
class HttpsNode:
    node: TestNode
    ca: Path
    certificate: Path
    key: Path

    @property
    def url(self):
        return f"https://127.0.0.1:{self.node.admin_port}"

    def connect(self):
        trust = ssl.create_default_context(cafile=self.ca)
        port = self.node.admin_port
        return http.client.HTTPSConnection("127.0.0.1", port, context=trust, timeout=20)

    def get(self, path, token=None):
        """Return the status and the text of the response, or 0 if there is none."""
        headers = {} if token is None else {"Authorization": f"Bearer {token}"}
        with closing(self.connect()) as connection:
            try:
                connection.request("GET", path, headers=headers)
                response = connection.getresponse()
                return response.status, response.read().decode()
            except OSError as error:
                return 0, repr(error)


@contextmanager
def https_node(directory, *, is_formed=True):
    """With ``is_formed`` false, the node is one of three seeds and waits for the others."""
    ca, certificate, key = make_signed_certificate(directory, DOMAIN)
    (directory / "token").write_text(f"{TOKEN}\n")
    (directory / "master-key").write_text(f"{MASTER_KEY}\n")
    flags = [
        f"--master-key-file={directory}/master-key",
        *(f"--admin-tls-cert={certificate}", f"--admin-tls-key={key}"),
        *("--admin-auth=all", f"--admin-token-file={directory}/token"),
    ]
    with Cluster(directory / "cluster", count=1 if is_formed else 3, flags=flags) as cluster:
        served = HttpsNode(cluster.nodes[0], ca, certificate, key)
        cluster.start_node(served.node)
        probe = "/readyz" if is_formed else "/healthz"
        cluster.wait(lambda: served.get(probe)[0] == 200, "the node answers", deadline_s=60)
        yield served
