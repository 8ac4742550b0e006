"""Parses and renders the documents and the headers of S3 features, one module per feature.

The modules are pure, and build on ``protocol.xml``. Read ``tagging`` first: it shows a header, a
request document, a response document and the stored form.
"""
