"""Keeps a node's usage records: its traffic, the store's free space, and the buckets' sizes.

``records`` holds them in memory, in the ``sections`` that ``layout`` defines, and ``steps`` encodes
the time series. ``recorder`` fills the records, and decides when ``file`` saves them. ``exchange``
fetches the records of the other members. ``bucket_days`` encodes the buckets' section, and
``bucket_sampler`` fills it. See docs/internals/formats.md, "Usage records".
"""
