"""AWS's query protocol, which STS and IAM use: a form goes in, and an XML document comes out.

``api`` routes and authenticates a request, and ``codec`` converts its arguments and its result.
"""
