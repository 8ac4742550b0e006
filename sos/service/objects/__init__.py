"""Writes and reads objects.

``service``, ``multipart``, ``copying`` and ``transactions`` write: each stages its ``bodies``, and
then proposes one command. ``reader`` reads, with ``parts`` and ``long_reads`` for multipart
objects. ``requests`` has the arguments and results.
"""
