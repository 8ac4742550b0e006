"""`sos mirror`: the commands of a cluster that mirrors the buckets of another."""
