"""Writes blobs as fragments.

Read ``on_arrival`` first: it encodes an upload in memory. ``streaming`` encodes the bodies of a
conversion without keeping them in memory. ``encoding`` computes fragments and ``file_writer``
stores them, also for ``sos.workers.erasure``, which encodes existing blobs.
"""
