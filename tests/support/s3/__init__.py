"""Clients, request builders and an endpoint for testing the S3 interface."""
