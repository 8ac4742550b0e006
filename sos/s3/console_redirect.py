"""Sends a browser that opens the root of the S3 port to the web console."""

import re
from typing import Final

from sos.s3.errors import AccessDenied
from sos.s3.exchange import Response
from sos.s3.http.head import RequestHead
from sos.s3.routing.addressing import host_bucket
from sos.s3.settings import S3Settings

_HOST: Final = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\])(:\d+)?", re.ASCII)
_DIRECTIONS: Final = (
    "Access Denied. This is the S3 port. The web console is at /console/ on the admin port, which "
    "is 9400 by default."
)


def console_redirect(head: RequestHead, settings: S3Settings) -> Response | None:
    """Return the redirect for a request for ``/``, or None if that is an S3 request.

    Raises: AccessDenied with directions, if the node has no address to redirect a browser to.
    """
    if head.method not in ("GET", "HEAD") or head.params:
        return None
    if "authorization" in head.headers or "Mozilla" not in head.headers.get("user-agent", ""):
        return None
    host = _HOST.fullmatch(head.headers.get("host", ""))
    if host is None or host_bucket(host[0], settings.domains):
        return None
    if not settings.console_url:
        if "text/html" in head.headers.get("accept", ""):
            raise AccessDenied(message=_DIRECTIONS)
        return None
    location = settings.console_url.replace("{host}", host[1])
    return Response(status=307, headers=[("Location", location)])
