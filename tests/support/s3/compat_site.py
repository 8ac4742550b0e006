"""The S3 service that the compatibility suite tests, and its clients."""

import itertools
import os
import ssl
import threading
import urllib.parse
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.s3 import endpoint as s3_single
from tests.support.s3.raw_client import Credentials, RawClient, RawResponse


@dataclass
class Site:
    """An S3 service under test. ``inside`` is set only for an in-process endpoint."""

    urls: list[str]
    credentials: Credentials
    client_tls: ssl.SSLContext | None = None
    certificate: Path | None = None
    inside: s3_single.Endpoint | None = None
    _rotation: Iterator[str] = field(init=False)
    _names: Iterator[int] = field(default_factory=itertools.count)

    def __post_init__(self) -> None:
        self._rotation = itertools.cycle(self.urls)

    def url(self) -> str:
        return next(self._rotation)

    def client(self) -> RawClient:
        """Return a new client for the next endpoint."""
        parts = urllib.parse.urlsplit(self.url())
        assert parts.hostname is not None
        assert parts.port is not None
        tls = self.client_tls if parts.scheme == "https" else None
        return RawClient(parts.hostname, parts.port, self.credentials, tls=tls)

    def new_bucket(self) -> str:
        """Create a bucket that no other test uses, and return its name."""
        name = f"compat-{os.getpid()}-{next(self._names)}"
        with self.client() as client:
            response = client.request("PUT", f"/{name}")
        assert response.status == 200, response
        return name


class RoundRobinClient:
    """Passes each call to the next boto3 client."""

    def __init__(self, clients: list[Any]) -> None:
        self.clients = clients
        self._rotation = itertools.cycle(self.clients)
        self._lock = threading.Lock()

    def __getattr__(self, name: str) -> Any:
        with self._lock:
            return getattr(next(self._rotation), name)


def anonymous(
    site: Site,
    method: str,
    path: str,
    headers: Mapping[str, str] | None = None,
    body: bytes = b"",
) -> RawResponse:
    """Send an anonymous request."""
    with site.client() as client:
        length = {"Content-Length": str(len(body))} if method in ("PUT", "POST") else {}
        lines = [f"{name}: {value}" for name, value in ({**(headers or {}), **length}).items()]
        head = [f"{method} {path} HTTP/1.1", f"Host: {client.authority}", *lines]
        client.send("\r\n".join([*head, "", ""]).encode() + body)
        return client.receive(method)
