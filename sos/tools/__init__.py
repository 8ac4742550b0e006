"""The work behind the commands that run outside a node. No node process imports this package.

- ``movers`` move data: backup, restore, import, and the conversion of a MinIO volume.
- ``checkers`` check a store: its consistency, its speed, and the files of a stopped node.
- ``transfer`` has the clients through which the movers read and write.
"""
