"""What the admin process provides to the console."""

from collections.abc import Callable
from typing import Final

from aiohttp import web
from msgspec import Struct

from sos.admin.messages import RequestHandler
from sos.config.model import Config
from sos.net.private_socket import PrivateAddress

# The Host of requests on the private S3 socket. A single label never names a bucket, so requests
# are path-style whatever `--s3-domain` says.
S3_HOST: Final = "localhost"


class ConsoleBackend(Struct, frozen=True, kw_only=True):
    """The console's access to its node.

    - ``s3_socket`` is the private socket on which the gateways serve S3 over plain HTTP.
      They trust its ``X-Forwarded-For`` and ``X-Forwarded-Proto`` headers.
    - ``admin`` sends a request to the core, under the admin port's rate limit. It raises
      ConnectionError if the core does not answer, and the outcome is then unknown.
    - ``mark_authenticated`` protects a request's connection from eviction until the response is
      complete. Call it once the request has shown a valid session.
    """

    config: Config
    s3_socket: PrivateAddress
    admin: RequestHandler
    mark_authenticated: Callable[[web.BaseRequest], None] = lambda _: None
