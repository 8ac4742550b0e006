"""The repair engine, which serves every replica count. See docs/internals/blob-lifecycle.md.

The leader finds out which members have work (``survey``). It sends them ``orders`` to restore
missing replicas (``resync``), to move blobs to their targets (``rebalance``), and to encode blobs
that are old enough (``convert``, ``blob_ages``). ``messages`` defines the orders and their reports.

A member carries out an order (``ranges``) by asking ``sos.service.replicas.plan`` whether it should
gain or lose each replica.
"""
