"""Each module watches one condition of the cluster, such as connectivity or missing replicas."""
