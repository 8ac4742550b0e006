"""Several disks in one node, as its core manages them. See docs/internals/blob-lifecycle.md.

``enrolment`` decides whether a path may become a disk, and ``survey`` finds what is mounted where.
``ownership`` and ``lock`` keep other data directories off a disk. ``monitor`` probes the disks and
owns their record. ``moves`` runs drains, and ``requests`` serves `sos disk`.

Each disk has its own threads, so a gateway can abandon a disk that fails or hangs. It then leaves a
note for the core. When a disk leaves or enters service, the node asks for a full comparison, which
finds the lost or returned replicas.
"""
