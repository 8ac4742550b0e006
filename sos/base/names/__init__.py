"""The names of buckets, keys, snapshots, nodes, roles and policy actions."""
