"""Sends signed admin requests from the process of a user's tests."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

from sos.admin.client import attempt
from sos.admin.messages import JsonObject
from sos.admin.operations.declaration import Operation
from sos.base.errors import SosError
from sos.net.address import Address
from sos.testing._node import ClusterError, Node


def post[Body](
    node: Node, root_secret: str, what: str, operation: Operation[Body, Any], body: Body
) -> JsonObject | None:
    """Return the response, or None if the node is unavailable and has changed nothing.

    Raises: ValueError, ClusterError.
    """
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
