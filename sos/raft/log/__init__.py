"""The Raft log, term and vote on disk.

Read ``journal`` first: it is the interface, with the write buffer and the cache. ``segments``
manages the files, ``load`` recovers them at start-up, ``vote`` stores the term and vote, and
``format`` defines the bytes.
"""
