"""The admin port: health probes, status, metrics, and the operator's commands.

Read ``operations`` first: it declares the API. In the admin process, a request passes through
``http_server`` (aiohttp, and the limits that protect Raft's event loop). ``channel`` carries it to
the core, where it passes through ``server`` (routing, authentication, validation and the audit log)
and its handler in ``routes``. Handlers call ``stores`` and the components of ``sos.cluster``. The
command line uses ``client``, which loads neither.

Importing aiohttp is slow. Only the ``http_*`` modules import it, and they are loaded on first use,
so the other processes of a node and `sos --help` do not pay for it.
"""
