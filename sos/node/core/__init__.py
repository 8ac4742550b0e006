"""The core process. Read ``lifecycle`` first, then ``wiring`` and ``replica``."""
