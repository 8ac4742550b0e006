"""The work behind the commands that run outside a node. No node process imports this package.

- ``backup``, ``restore`` and ``importer`` move data, with the clients in ``transfer``.
- ``prove`` checks the consistency of any running S3 store, and ``bench`` measures its speed.
- ``verify`` checks the files of a stopped node.
"""
