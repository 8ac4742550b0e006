"""Stores the catalog in LMDB.

The core writes through ``catalog_store``, and gateways read through ``reader``. Read ``apply``
first for the write path and ``views`` for the read path.
"""
