"""The services behind the S3 handlers. They join the catalog, the core and the blob store.

This layer owns the order of effects. A write makes its body durable on a write quorum and then
proposes one command. A read passes a read barrier and then queries one catalog view. A request is
rejected only on the evidence of the log or of a view taken after a barrier. The layer knows
nothing of HTTP, XML or S3 error codes.

Read ``catalog_access.session`` first: every service method takes a ``CatalogSession``, which
authorizes each read and proposal. ``objects``, ``buckets`` and ``feed`` hold the services,
``replicas`` reaches the members that store the bytes, and ``services`` wires them together.

Any method may raise ``Unavailable`` (certainly not applied), ``OutcomeUnknown`` (possibly applied)
or ``NotAllowed``. See docs/internals/architecture.md.
"""
