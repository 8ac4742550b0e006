"""In-memory and deliberately faulty S3 stores for testing `sos prove`."""
