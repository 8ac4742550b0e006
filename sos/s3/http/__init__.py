"""The HTTP/1.1 server of the S3 port.

``server`` accepts connections and enforces their limits. ``connection`` reads one request at a time
with ``parser`` and ``request_body``, and passes it to the handler. ``head`` decodes the request for
the S3 layer, and ``response`` sends response bodies. Read ``connection`` first.
"""
