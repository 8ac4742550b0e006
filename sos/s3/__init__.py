"""The S3 API (version 2006-03-01): parses, authenticates, authorizes and answers requests.

Read ``app`` first. It takes each request through these packages in order:

- ``http``: the HTTP server. No other package touches a socket.
- ``auth``: signatures, which establish the sender.
- ``routing``: selects the operation and parses its parameters.
- ``dispatch``: starts the authorization and calls the handler.
- ``access``: bucket policies, ACLs and key restrictions.
- ``handlers``: one method for each operation, which calls ``sos.service``.

``protocol`` and ``documents`` hold the parsers and renderers that the handlers use. Each step
raises ``errors.S3Error``, and the first failure is the response. Nothing that a client sends is
dropped silently, and every node gives the same response to the same request. The package knows
nothing of Raft, LMDB or disks. See docs/internals/architecture.md.
"""
