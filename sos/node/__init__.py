"""The processes of a node, and the wiring of the other packages into them.

A supervisor starts one core and one or more gateways. The core runs Raft, writes the catalog and
serves the admin port. Gateways serve S3 and move all blob data, and gateway 0 also runs background
jobs. Read ``supervisor`` first, then ``core`` and ``gateway``.

The core responds to a gateway only after the entry was applied locally or on the leader. After a
``FatalStop``, it acknowledges nothing more.
"""
