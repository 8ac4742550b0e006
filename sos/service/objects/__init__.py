"""Writes and reads objects.

``service``, ``multipart``, ``copying`` and ``transactions`` write: each stages its ``bodies``, and
then proposes one command. ``server_side_copy`` presents a copy's source as an upload. ``reader``
reads, with ``parts`` and ``long_reads`` for multipart objects. ``requests`` and
``transaction_requests`` have the arguments and results.
"""
