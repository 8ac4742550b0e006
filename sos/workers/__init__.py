"""The background work of a gateway: resync, scrub, garbage collection and lifecycle expiry.

The package also reports replicas, transfers catalog snapshots, drains disks and delivers webhooks.
The core schedules most of this work, and ``sos.node.gateway_jobs`` dispatches it. Read ``repair``
first, together with docs/internals/blob-lifecycle.md.
"""
