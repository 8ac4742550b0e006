"""The services for whole buckets.

``service`` configures and lists buckets, and ``snapshots`` manages their history. ``lost_objects``
finds the lost objects that a rollback would restore, and ``erasure_exemption`` marks the blobs of a
bucket that opts out of erasure coding.
"""
