"""The work behind the commands that run outside a node. No node process imports this package.

- ``backup``, ``restore`` and ``importer`` move data, with the clients in ``transfer``.
- ``conversion`` imports a MinIO volume in place. Like ``restore``, it runs a ``private_store``.
- ``prove`` checks the consistency of any running S3 store, and ``bench`` measures its speed.
- ``verify`` checks the files of a stopped node.
"""
