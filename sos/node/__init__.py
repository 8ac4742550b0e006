"""The processes of a node, and the wiring of the other packages into them.

A supervisor starts one core, one or more gateways and an admin process. The core runs Raft, writes
the catalog and answers admin requests. Gateways serve S3 and move all blob data, and gateway 0 also
runs background jobs. The admin process serves the admin port and the console.

The modules here are the entry points: read ``supervisor`` first, then ``core_main``, ``gateway``
and ``admin_main``. ``single_process`` runs the same components without a supervisor, and ``modes``
chooses between the ways to run.

- ``core`` and ``gateway_wiring`` build the components.
- ``startup`` prepares a start, and ``supervision`` restarts and stops a node.
- ``drives`` runs a node on each of a machine's drives.
- ``bulk`` has a gateway's routes for backup, restore and import.

The core responds to a gateway only after the entry was applied locally or on the leader. After a
``FatalStop``, it acknowledges nothing more.
"""
