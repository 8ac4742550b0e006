"""Encrypts and decrypts the bodies of objects and parts, for SSE-S3 and SSE-C.

Only the gateway that serves a request sees plaintext or keys. The log, the catalog and the blob
store handle ciphertext like any other body. ``blocks`` is the format, ``keys`` creates and opens
data keys, and ``streams`` applies both to uploads and reads. ``key_requests`` has the types that
the S3 parsers use. See docs/internals/formats.md.
"""
