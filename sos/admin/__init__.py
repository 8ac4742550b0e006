"""The admin port: health probes, status, metrics, access keys, member changes and scrubs.

Read ``routes`` first: it declares every route. A request passes through ``http_server`` (aiohttp,
and the limits that protect Raft's event loop), ``server`` (routing, authentication, validation and
the audit log) and its handler in ``routes``. Handlers reach Raft and the catalog only through the
interfaces in ``backend``. The command line uses ``client``.

Importing aiohttp takes about 0.3 s and 15 MiB. Only ``http_server`` and ``http_client`` import it,
and both are loaded on first use, so the supervisor, the gateways and `sos --help` do not pay that.
"""
