"""Sends signed admin requests from the process of a user's tests."""

from __future__ import annotations

import secrets
from concurrent.futures import ThreadPoolExecutor
from typing import Any

# Otherwise the client would load it with ``preload``, which hides the system's CAs from aiohttp.
import sos.admin.http_client  # noqa: F401
from sos.admin.client import attempt
from sos.admin.messages import JsonObject
from sos.admin.operations.declaration import Operation
from sos.admin.signing import RANDOM_BYTES, seal_secret
from sos.base.errors import SosError
from sos.net.address import Address
from sos.testing._node import ClusterError, Node


def post(
    node: Node, root_secret: str, what: str, operation: Operation[Any, Any], body: JsonObject
) -> JsonObject | None:
    """Return the response, or None if the node is unavailable and has changed nothing.

    A ``secret_key`` in the body is sent sealed. Raises: ValueError, ClusterError.
    """
    body = dict(body)
    if secret := body.pop("secret_key", None):
        salt = secrets.token_bytes(RANDOM_BYTES)
        body["sealed_secret_key"] = seal_secret(root_secret, secret, salt=salt)
    address = Address(host=node.host, port=node.admin_port)
    # The client runs an event loop, which the thread of an async test cannot do.
    with ThreadPoolExecutor(1) as thread:
        sent = thread.submit(attempt, address, root_secret, operation, body)
    try:
        response = sent.result()
    except SosError as error:
        raise ClusterError(f"cannot {what}: {error}") from error
    if response.status == 503:
        return None
    if response.status != 200:
        failure = ValueError if response.status in (400, 404) else ClusterError
        raise failure(f"cannot {what}: {response.message}")
    return dict(response.body)
