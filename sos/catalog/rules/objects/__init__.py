"""The rules for objects, versions, multipart uploads and transactions."""
