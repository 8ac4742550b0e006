"""Writes an upload as fragments: read ``on_arrival`` first. See ``sos.workers.erasure`` too."""
