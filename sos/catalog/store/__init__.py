"""Stores the catalog in LMDB.

The core writes through ``catalog_store``, and gateways read through ``reader``. Read
``writing.apply`` first for the write path and ``reading.views`` for the read path.
"""
