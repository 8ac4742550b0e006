"""Former location of names that have moved. Pure."""

from sos.catalog.schema.codec import decode_command as decode_command  # moved
from sos.catalog.schema.codec import encode_command as encode_command  # moved
