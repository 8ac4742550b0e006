"""The S3 wire formats that several operations share.

The modules cover request bodies, checksums, conditions, ranges, metadata, dates, version ids, forms
and XML. For uploads, read ``body_plan`` and then ``body``. For request documents, start at ``xml``.
"""
