"""How the services read the catalog and propose commands.

A gateway has one ``client``, with its cache of ``lookups`` and its ``dating_clock``. Each request
wraps the client in a ``session``, which authorizes reads and proposals. ``invocations`` recognizes
an SDK's retry of a write. ``unless_etag`` implements ``If-None-Match: ETAG`` on writes.
"""
