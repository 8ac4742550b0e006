"""Builds form uploads and presigned requests for the raw client."""

from collections.abc import Mapping

from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.s3.raw_client import Credentials

BOUNDARY = "----sos-form-7MA4YWxkTrZu0gW"
ROOT = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)


def form(
    fields: Mapping[str, str],
    file: bytes | None = b"content",
    *,
    name: str = "a file.txt",
    end: bool = True,
) -> bytes:
    """Return the multipart/form-data body that a browser would send."""
    parts = [
        f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="{field}"\r\n\r\n'
        f"{value}\r\n".encode()
        for field, value in fields.items()
    ]
    if file is not None:
        head = (
            f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="file"; '
            f'filename="{name}"\r\nContent-Type: text/plain\r\n\r\n'
        )
        parts.append(head.encode() + file + b"\r\n")
        if end:
            parts.append(
                f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="submit"\r\n\r\n'
                "Upload\r\n".encode()
            )
    if end:
        parts.append(f"--{BOUNDARY}--\r\n".encode())
    return b"".join(parts)


def pairs(query):
    return [tuple(pair.partition("=")[::2]) for pair in query.split("&") if pair]


def presigned(client, method, path, query, body=b""):
    target = client.signer.presign(method, client.authority, path, query=pairs(query))
    head = f"{method} {target} HTTP/1.1\r\nhost: {client.authority}\r\n"
    client.send(f"{head}content-length: {len(body)}\r\n\r\n".encode() + body)
    return client.receive(method)
