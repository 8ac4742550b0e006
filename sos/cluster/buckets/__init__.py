"""Manages the buckets of every account through the Raft log, for `sos bucket` and the console.

This code shares the event loop of Raft, so each step reads or changes a bounded number of rows.
"""
