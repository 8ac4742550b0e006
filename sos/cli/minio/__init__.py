"""MinIO's command line and variables, translated into the settings of a node."""
