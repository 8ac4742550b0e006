"""Takes an S3 request from its head to a typed operation.

Each operation is declared once, in a module of ``operations``. Read ``declaration`` first.
``target`` routes a request before authentication, and ``parsing`` turns it into an operation
afterwards. The order of the checks is in docs/internals/architecture.md.
"""
