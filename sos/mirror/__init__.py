"""Pulls mirrored buckets from their sources. See docs/internals/catalog.md.

- A round: ``sos.node.gateway_wiring.leader_jobs`` runs the ``puller``, and ``transfer``
  stores versions through ``sos.service.ingest`` and ``sos.catalog.rules.mirror``.
- The source's side: ``sos.s3.handlers.mirror`` and ``sos.service.mirror``.
- Access: ``sos.s3.protection``. Health: ``sos.cluster.monitors.mirrors``.
- Commands: ``sos.cli.mirror`` and ``sos.admin.stores.mirrors``.
"""
