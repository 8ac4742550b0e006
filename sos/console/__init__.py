"""The web console: its static files, and the HTTP API that they call.

The console runs in the admin process. It signs each S3 and admin request with the key of the user
who signed in, so S3 and the core decide what that user may do. ``app`` is the entry point.

The console has these defences:

- A secret key stays in the node's memory. The browser holds a random id in an HttpOnly,
  SameSite=Strict cookie. Browsers also send it to the S3 port, whose errors never repeat it.
- Writes need a CSRF token. The API refuses a foreign Origin or Sec-Fetch-Site, also another port's.
- Against DNS rebinding, Host must be an IP address, localhost or the host of ``--admin``, unless
  the request uses HTTPS or a trusted proxy forwards it.
- The Content-Security-Policy allows only the console's own files, and no inline script or style.
- Stored objects cannot run scripts in the console's origin (``s3_proxy``).
"""
