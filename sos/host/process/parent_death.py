"""These names have moved."""

from sos.host.process.child import die_with_parent as die_with_parent  # moved
