"""The repair engine, which serves every replica count. See docs/internals/blob-lifecycle.md.

The leader finds out which members have work (``survey``), and hands each of them ranges of blobs
(``resync`` and ``rebalance``). A member carries out a range (``ranges``) by asking
``sos.service.replicas.plan`` whether it should gain or lose each replica.
"""
