"""Lists the objects, versions, uploads and changes of a bucket, in pages."""
