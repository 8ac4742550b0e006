"""Crosses each kind of copy with each protection, and compares real requests at both sides.

A source has one bucket for each protection. Every bucket starts without its protection, and the
first run of each kind sees that state. The source then adds the protections and further objects,
and the second run follows. A request that the source refuses must also fail in the copy.

Add a protection to ``protections.py``, and a kind of copy to ``kinds.py``.
"""
