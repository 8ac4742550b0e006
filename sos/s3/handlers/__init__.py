"""One method for each S3 operation, marked with ``@handles(Operation)``.

A handler reads the request body, calls ``sos.service`` with ``exchange.session``, and builds the
response. The session authorizes each of those calls. Read ``object_write`` and ``object_read``
first.
"""
