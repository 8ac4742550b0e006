"""One method for each S3 operation, called as ``handler(exchange, operation)``.

A handler reads the request body, calls ``sos.service`` with ``exchange.session``, and builds the
response. The session authorizes each of those calls. Read ``object_write`` and ``object_read``
first.
"""

from __future__ import annotations

from sos.s3.routing.dispatch import Handlers

__all__ = ["Handlers"]
