"""Where ``--https`` keeps its files in the data directory."""

import os
from typing import NamedTuple


class HttpsFiles(NamedTuple):
    ca: str  # the authority's certificate, which clients trust
    ca_key: str  # that certificate and its key
    server: str  # the certificate and key of the S3 and admin ports

    @classmethod
    def of(cls, data: str) -> HttpsFiles:
        directory = os.path.join(os.path.abspath(data), "tls")
        return cls(*(os.path.join(directory, name) for name in ("ca.crt", "ca.key", "server.pem")))


def generated_ca(data: str, certificate: str) -> str:
    """The path of the authority behind a port's ``certificate``, or "" unless it is generated."""
    files = HttpsFiles.of(data)
    return files.ca if certificate == files.server else ""
