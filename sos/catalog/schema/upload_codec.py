"""Former location of names that have moved. Pure."""

from sos.catalog.schema.commands import listed_fields as listed_fields  # moved
