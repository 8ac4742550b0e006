"""The background work of a gateway.

- ``inventory`` and ``scrub`` find missing and corrupt replicas, and ``replicas`` keeps the
  catalog's record of them true.
- ``repair`` plans the work on replicas, ``resync`` fetches data from other members, and
  ``erasure`` encodes blobs.
- ``gc`` deletes unused files, ``lifecycle`` expires objects, and ``disk_moves`` drains a disk.
- ``webhooks`` delivers events.

The core schedules most of this work, and ``sos.node.gateway_wiring.jobs`` dispatches it. Read
``repair`` first, together with docs/internals/blob-lifecycle.md.
"""
