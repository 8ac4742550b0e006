"""What the admin routes read and change through the Raft log: keys, buckets, holds and settings.

This code shares the event loop of Raft, so each step reads or changes a bounded number of rows.
"""
