"""Authorizes access to the past of a bucket: snapshots, earlier objects and rollbacks."""
