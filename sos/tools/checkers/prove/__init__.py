"""`sos prove`: checks the consistency of any S3 store with concurrent clients.

Read ``run`` first. Clients (``workload``, ``operations``) record what they send and receive
(``recording``, ``history``). The checker (``linearizability``, ``properties``, ``verdict``) decides
which properties held, and the report modules present the result. ``extensions`` checks
transactions and the change feed on the stores that have them.

The package imports nothing from the rest of SOS and judges every endpoint by the same rules. It
claims only what it observed, and removes the data that it wrote. Only ``local`` and ``nemesis``
know SOS: they start nodes through the command line and inject faults.
"""
