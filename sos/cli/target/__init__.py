"""Decides which cluster a command acts on. No command finds a node in another way.

``flags`` declares the options and builds the command's ``resolver.Target``, which provides the
admin port. ``s3_port`` derives the S3 port from it, and ``directories`` reads data directories.
``sources`` and ``aws_sources`` find out which cluster each flag or variable names. If they differ,
``agreement`` refuses or warns, depending on the command's class in ``effects``, and ``advice``
gives the next step. ``profile`` has ``--profile``.
"""
