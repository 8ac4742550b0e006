"""These names have moved."""

from sos.net.listener import adopt as adopt  # moved
