"""The web console: its static files, and the HTTP API that they call.

The console runs in the admin process. It signs each S3 and admin request with the key of the user
who signed in, so S3 and the core decide what that user may do. ``app`` is the entry point.
"""
