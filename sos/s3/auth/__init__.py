"""Authentication: verifies which access key signed a request.

The package supports Signature Versions 4 and 2 in headers, presigned URLs and browser forms. Read
``authenticate`` first, and then ``sigv4``. Authorization is in ``sos.s3.access``.
"""
