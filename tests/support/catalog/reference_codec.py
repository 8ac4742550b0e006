"""The codec of 0.9.0, wherever today's codec takes a shorter way to the same result.

Replicas diverge unless all releases write the same bytes, and accept and refuse the same bytes.
Do not change this file to match the product.
"""

import sys
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

import msgpack

from sos.base import packing
from sos.base.packing import PackingError
from sos.catalog.schema import all_tables, later_fields  # noqa: F401 - it loads the whole schema
from sos.catalog.schema.commands import CopyObject, blob_bodies
from sos.catalog.schema.layout import Layout
from sos.shared.since import FROZEN_LEVEL


def pack(value):
    return msgpack.packb(value, use_bin_type=True)


def unpack(data):
    def refuse_extension(code, _data):
        raise PackingError(f"extension type {code} is not allowed")

    try:
        return msgpack.unpackb(data, raw=False, strict_map_key=False, ext_hook=refuse_extension)
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        raise PackingError("not msgpack") from error


def decode_entry_rows(payload):
    rows = unpack(payload[1:]) if payload[:1] == b"\x01" else None
    if type(rows) is not list or len(rows) > 1 << 16:
        raise PackingError("not an entry")
    for row in rows:
        if type(row) is not list or [type(item) for item in row] != [bytes, int, bytes]:
            raise PackingError("not a row")
        if len(row[0]) != 16 or not 0 <= row[1] < 1 << 63:
            raise PackingError("not a row")
    return [tuple(row) for row in rows]


def wrapper_tags(write):
    """Return the tags of the wrappers around a PutObject or CopyObject, the outermost first."""
    is_copy = type(write) is CopyObject
    headers = write if is_copy else write.headers
    is_needed = {
        98: headers.redirect_location is not None,
        126: is_copy and write.reads_window,
        124: any(body.scheme for body in blob_bodies(write)),
        67: write.encryption is not None,
        36: headers.storage_class != "STANDARD",
        33: write.lock is not None,
    }
    return [tag for tag in is_needed if is_needed[tag]]


def _layout_decoder(layout):
    def decode(array):
        decoders = layout._decoders
        fields = {}
        if len(array) not in layout._lengths:
            if layout._surplus is None or len(array) < len(decoders):
                raise PackingError("wrong number of fields")
            if layout._surplus:
                fields[layout._surplus] = array[len(decoders) :]
        for (name, decode_item), item in zip(decoders, array, strict=False):
            fields[name] = decode_item(item)
        if "[" in fields:
            fields.update(fields.pop("["))
        return fields

    return decode


def _extend(extension, value, base, tag=0, base_level=FROZEN_LEVEL):
    search = later_fields._Search(reads_content=True)
    later = extension._shape.collect(value, search)
    if not later and search.level <= max(base_level, FROZEN_LEVEL):
        return None
    packed = base if isinstance(base, bytes) else pack(base)
    return [tag, max(search.level, base_level), packed, later]


def _check_base(extension, value, base_level=FROZEN_LEVEL):
    search = later_fields._Search(reads_content=False)
    extension._shape.collect(value, search)
    if search.level > max(base_level, FROZEN_LEVEL):
        raise PackingError("value of a later level")


_SCHEMA_MODULES = [
    module for name, module in sys.modules.items() if name.startswith("sos.catalog.schema")
]


@contextmanager
def installed():
    """Make the catalog's encoders and decoders use the functions of this module."""
    with ExitStack() as stack:
        for name, reference in (("pack", pack), ("unpack", unpack)):
            for module in _SCHEMA_MODULES:
                if vars(module).get(name) is getattr(packing, name):
                    stack.enter_context(patch.object(module, name, reference))
        # A property takes precedence over the decoder that an instance has cached.
        stack.enter_context(patch.object(Layout, "decode", property(_layout_decoder)))
        stack.enter_context(patch.object(later_fields.Extension, "extend", _extend))
        stack.enter_context(patch.object(later_fields.Extension, "check_base", _check_base))
        yield
