"""Takes an S3 request from its head to the handler that answers it.

Each operation is declared once, in a module of ``operations``. Read ``declaration`` first.
``target`` routes a request before authentication, ``parsing`` turns it into an operation
afterwards, and ``dispatch`` starts its authorization and calls its handler. The rules are in
docs/internals/s3-rules.md.
"""
