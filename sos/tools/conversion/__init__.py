"""Converts a volume of MinIO into a store of SOS."""
