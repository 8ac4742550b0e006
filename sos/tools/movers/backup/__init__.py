"""`sos backup`: the backup format, its readers and its writers.

docs/internals/formats.md specifies the files. A reader opens a ``Repository``, picks a
``Manifest``, and then calls ``runs.read_rows`` and ``body_reader.read_bodies``. The commands
start in ``create``, ``verify`` and ``prune``.
"""
