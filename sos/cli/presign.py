"""These names have moved."""

from sos.cli.demo_examples import presign as presign  # moved
