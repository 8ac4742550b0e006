"""MinIO's own protocols, translated onto those of SOS."""
