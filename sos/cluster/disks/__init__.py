"""Several disks in one node, as its core manages them. See docs/internals/blob-lifecycle.md.

``enrolment`` decides whether a path may become a disk, and ``survey`` finds what is mounted where.
``ownership`` and ``lock`` keep other data directories off a disk. ``monitor`` probes the disks and
owns their record. ``moves`` runs drains, and ``requests`` serves `sos disk`.
"""
