"""Decides which cluster a command acts on. No command finds a node in another way.

``flags`` declares the options and builds the command's ``resolver.Target``, which provides the
admin port. ``s3_port`` derives the S3 port from it, and ``directories`` reads data directories.
"""
