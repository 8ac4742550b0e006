"""Parses request documents with lxml, and renders response documents from strings. Pure.

Responses do not use lxml, for two reasons. AWS writes characters that XML 1.0 forbids as references
such as ``&#x1;``, which lxml rejects. Listings are also on a hot path.
"""

import re
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from sos.base.errors import Unavailable
from sos.base.limits import DELETE_KEYS_MAX, KEY_BYTES_MAX, PARTS_MAX
from sos.catalog.schema.commands import DeleteEntry
from sos.catalog.schema.model import Checksum, Versioning, VersionNumber
from sos.catalog.schema.results import Deleted, Rejection
from sos.s3.error_map import Subject, s3_error_for
from sos.s3.errors import (
    FeatureNotImplemented,
    KeyTooLongError,
    MalformedXML,
    S3Error,
)
from sos.s3.http.head import printable
from sos.s3.protocol.checksums import FULL_OBJECT
from sos.s3.protocol.xml_schema import MINIO_DELETE, SCHEMAS, Element
from sos.shared.dates import format_iso
from sos.shared.xml_text import DECLARATION, document, element, escape

if TYPE_CHECKING:
    from lxml import etree


type XmlNode = etree._Element  # noqa: SLF001 - the stubs have no public name
_TAGS_OF_ENTRY_MAX: Final = 24  # per key to delete, or per part; twice what clients send
_TAGS_MAX: Final = _TAGS_OF_ENTRY_MAX * PARTS_MAX
_ATTRIBUTE: Final = re.compile(rb"=\s*+[\"']")
_LATE_DECLARATION: Final = re.compile(rb"((?:\xef\xbb\xbf)?)(\s++)(<\?xml\s[^>]*+>)")
_DECLARED_ENCODING: Final = re.compile(
    rb"[^<]*+<\?xml\s++version[\s=\"'.0-9]++encoding[\s=\"']++([^\"']*+)"
)
# lxml also reads encodings such as UTF-7 and EBCDIC, in which the limits could not see the markup.
_ENCODINGS: Final = re.compile(
    rb"(?i)utf-?8|(?P<wide>utf-?(16|32)(le|be)?)|(us-)?ascii|(iso-8859-|latin-?|windows-)\d{1,4}"
)
_EBCDIC_START: Final = b"\x4c\x6f\xa7\x94"  # XML 1.0, appendix F.1
_EXCERPT_CHARS_MAX: Final = 120  # limits a name or value that an error message quotes
# Limits one field of an error document. An ordinary canonical request fits, even in hexadecimal.
_QUOTED_CHARS_MAX: Final = 12_000


# --- requests -------------------------------------------------------------------------------------
class DeleteRequest(Struct, frozen=True, kw_only=True):
    """The body of a DeleteObjects. With ``quiet``, the response lists only errors."""

    quiet: bool
    entries: tuple[DeleteEntry, ...]


def parse_document(
    data: bytes, root: str, *, tags_max: int = _TAGS_MAX, schema: Element | None = None
) -> XmlNode:
    """Parse a request document and check it against ``schema``, by default that of ``root``.

    The returned tree has canonical element names and values. Namespaces are ignored. DTDs and
    entities are refused.

    Raises: MalformedXML, NotImplemented, Unavailable.
    """
    try:
        from lxml import etree  # Imported late: it costs 2 MiB, and few requests have a document.
    except OSError as error:
        raise Unavailable(f"the XML parser cannot be loaded: {error.strerror}") from error

    if late := _LATE_DECLARATION.match(data):  # Moving the blanks keeps the line numbers.
        data = late.expand(rb"\1\3\2") + data[late.end() :]
    _check_markup(data, tags_max)
    parser = etree.XMLParser(
        resolve_entities=False,
        no_network=True,
        load_dtd=False,
        huge_tree=False,
        remove_comments=True,
        remove_pis=True,
    )
    try:
        top = etree.fromstring(data, parser)
    except (etree.XMLSyntaxError, ValueError) as error:
        cause = str(error).partition(" (<string>")[0]
        raise _malformed_document(cause[: 2 * _EXCERPT_CHARS_MAX]) from error
    schema = schema or SCHEMAS[root]
    if local_name(top) not in (root, *schema.aliases):
        raise malformed(top, f"is not the root element of this request; expected <{root}>")
    _check_group(top, schema)
    return top


def _check_markup(data: bytes, tags_max: int) -> None:
    """Refuse a document that would be costly to parse. Raises: MalformedXML.

    In the parsed tree, a tag or an attribute takes about 30 times its size in the text.
    """
    markup = data.replace(b"\0", b"")  # The markup is then ASCII in every accepted encoding.
    declared = _DECLARED_ENCODING.match(markup)
    encoding = _ENCODINGS.fullmatch(declared[1] if declared else b"utf-8")
    if encoding is None or data.startswith(_EBCDIC_START):
        raise _malformed_document("the declared encoding is not supported; use UTF-8")
    if encoding["wide"] and data.startswith(b"<?xml"):  # lxml's message would not name the cause.
        raise _malformed_document("the text is not in its declared encoding; declare UTF-8")
    if b"<!DOCTYPE" in markup:
        raise _malformed_document("a DOCTYPE is not allowed")
    if markup.count(b"<") > tags_max or any(islice(_ATTRIBUTE.finditer(markup), tags_max, None)):
        raise _malformed_document(f"the document has more than {tags_max} tags or attributes")


def _check_group(node: XmlNode, schema: Element) -> None:
    """Check an element that holds other elements, and make their names and values canonical.

    This loop runs for each of up to 10,000 parts, so leaves are checked inline.

    Raises: MalformedXML, NotImplemented.
    """
    children = schema.children
    assert children is not None, "the schema describes a leaf"
    if node.keys():
        _check_attributes(node)
    if (text := node.text) and not text.isspace():
        raise _stray_text(node, text, schema)
    seen = set()
    for child in node:
        name = child.tag.rpartition("}")[2]
        if name not in children:
            name = child.tag = _resolve_alias(child, schema)
        rule = children[name]
        if name in seen and not rule.is_repeatable:
            raise malformed(child, "is repeated; it may occur only once here")
        seen.add(name)
        if rule.children is not None:
            _check_group(child, rule)
        elif rule.missing_feature or rule.is_minio_extension:
            if len(child) or (child.text or "").strip() != rule.off_value:
                raise _unsupported(child, rule)
        else:
            if len(child):
                raise malformed(child[0], f"is not allowed here; <{name}> holds only text")
            if child.keys():
                _check_attributes(child)
            if rule.read is not None:
                text = child.text or ""
                value = rule.read(text.strip())
                if value is None:
                    raise malformed(child, f"is {_excerpt(text)!r}; expected {rule.expected}")
                if value != text:
                    child.text = value
        if (text := child.tail) and not text.isspace():
            raise _stray_text(node, text, schema)
    if not seen >= schema.required_children:
        raise malformed(node, f"needs a <{min(schema.required_children - seen)}> element")


def _check_attributes(node: XmlNode) -> None:
    """S3 defines only attributes with a namespace, such as ``xsi:type``. Raises: MalformedXML."""
    for name in map(str, node.attrib):
        if not name.startswith("{"):
            raise malformed(node, f"has the unknown attribute {_excerpt(name)!r}")


def _resolve_alias(node: XmlNode, parent: Element) -> str:
    """The canonical name of an element that ``parent`` does not list. Raises: MalformedXML."""
    name = local_name(node)
    children = parent.children or {}
    for known, rule in children.items():
        if name in rule.aliases:
            return known
    for known in children:
        if name.lower() == known.lower():
            raise malformed(node, f"is unknown; names are case-sensitive, write <{known}>")
    raise malformed(node, f"is unknown or misplaced; {_expected_children(parent)}")


def _expected_children(schema: Element) -> str:
    names = [
        f"<{name}>"
        for name, rule in (schema.children or {}).items()
        if not rule.missing_feature and not rule.is_minio_extension
    ]
    return f"expected one of {', '.join(names)}" if names else "expected no content"


def _stray_text(node: XmlNode, text: str, schema: Element) -> MalformedXML:
    return malformed(node, f"has the stray text {_excerpt(text)!r}; {_expected_children(schema)}")


def _unsupported(node: XmlNode, rule: Element) -> S3Error:
    if rule.is_minio_extension:
        return malformed(node, "is a MinIO extension that SOS does not implement")
    message = f"{rule.missing_feature} are not implemented: {_position(node)}"
    return FeatureNotImplemented(local_name(node), rule.missing_feature, message=message)


def malformed(node: XmlNode, problem: str) -> MalformedXML:
    """The error for an invalid element. ``problem`` continues a sentence about the element."""
    return _malformed_document(f"{_position(node)} {problem}")


def _malformed_document(cause: str) -> MalformedXML:
    return MalformedXML(message=f"{MalformedXML.default_message}: {cause}")


def _position(node: XmlNode) -> str:
    """Describe ``node`` as in ``<Days> at line 7 (/LifecycleConfiguration/Rule[2]/.../Days)``."""
    path = "".join(reversed([f"/{_path_step(step)}" for step in (node, *node.iterancestors())]))
    return f"<{_excerpt(local_name(node))}> at line {node.sourceline} ({path})"


def _path_step(node: XmlNode) -> str:
    name = local_name(node)
    parent = node.getparent()
    namesakes = [node] if parent is None else list(children_named(parent, name))
    index = f"[{namesakes.index(node) + 1}]" if len(namesakes) > 1 else ""
    return _excerpt(name) + index


def _excerpt(text: str) -> str:
    return text.strip()[:_EXCERPT_CHARS_MAX]


def local_name(node: XmlNode) -> str:
    """An element's name without its namespace."""
    return node.tag.rpartition("}")[2]


def children_named(node: XmlNode, name: str) -> Iterator[XmlNode]:
    """The child elements with this name, in any namespace."""
    return node.iterchildren(f"{{*}}{name}")


def child_named(node: XmlNode, name: str) -> XmlNode | None:
    """The child element with this name, for a name that the schema allows once."""
    return next(children_named(node, name), None)


def child_texts(node: XmlNode) -> dict[str, str]:
    """The text of each child element, by name."""
    return {child.tag.rpartition("}")[2]: child.text or "" for child in node}


def parse_delete(data: bytes, *, minio_compat: bool = False) -> DeleteRequest:
    """Read the body of a DeleteObjects. Raises: MalformedXML, KeyTooLongError, NotImplemented.

    ``minio_compat`` accepts a ``Size``, and takes an empty ``VersionId`` as absent.
    """
    tags_max = _TAGS_OF_ENTRY_MAX * DELETE_KEYS_MAX
    schema = MINIO_DELETE if minio_compat else None
    top = parse_document(data, "Delete", tags_max=tags_max, schema=schema)
    entries = tuple(_parse_entry(node, minio_compat) for node in children_named(top, "Object"))
    if len(entries) > DELETE_KEYS_MAX:
        raise malformed(top, f"has more than {DELETE_KEYS_MAX} <Object> elements")
    quiet = child_named(top, "Quiet")
    return DeleteRequest(quiet=quiet is not None and quiet.text == "true", entries=entries)


def _parse_entry(node: XmlNode, minio_compat: bool) -> DeleteEntry:
    found = child_texts(node)
    key = found["Key"]
    if not key:
        raise malformed(node, "has an empty <Key>")
    if len(key) * 4 > KEY_BYTES_MAX and len(key.encode()) > KEY_BYTES_MAX:
        raise KeyTooLongError(str(len(key.encode())), str(KEY_BYTES_MAX))
    etag = found.get("ETag")
    version_id = found.get("VersionId")
    return DeleteEntry(
        key=key,
        etag=etag.strip('"') if etag is not None else None,
        version_id=(version_id or None) if minio_compat else version_id,
        size_bytes=int(found["Size"]) if "Size" in found else None,
    )


# --- responses ------------------------------------------------------------------------------------
def render_error(error: S3Error, *, resource: str, request_id: str, host_id: str) -> bytes:
    """Render the ``<Error>`` document, which has no namespace. ``resource`` is ``/bucket/key``."""
    parts = [element("Code", error.code), quoted("Message", error.message)]
    parts += [quoted(name, value) for name, value in error.fields]
    names = {name for name, _ in error.fields}
    if names.isdisjoint(("BucketName", "Key")):
        parts.append(quoted("Resource", resource))
    parts += [element("RequestId", request_id), element("HostId", host_id)]
    return f"{DECLARATION}<Error>{''.join(parts)}</Error>".encode()


def quoted(name: str, text: str) -> str:
    """Render an element with untrusted text, which is truncated and made encodable."""
    return element(name, printable(text[:_QUOTED_CHARS_MAX]))


def render_owner(owner_id: str) -> str:
    """Render an ``Owner`` element. AWS no longer sends its DisplayName."""
    return f"<Owner><ID>{owner_id}</ID></Owner>"


def bucket_arn(bucket: str) -> str:
    """A bucket's Amazon resource name."""
    return f"arn:aws:s3:::{bucket}"


def render_location(region: str) -> bytes:
    """Render a ``LocationConstraint``, which is empty for us-east-1 (S3 API: GetBucketLocation)."""
    return document("LocationConstraint", "" if region == "us-east-1" else escape(region))


def parse_versioning(data: bytes) -> Versioning:
    """Parse a ``VersioningConfiguration``. Raises: MalformedXML, NotImplemented (MFA delete)."""
    found = child_texts(parse_document(data, "VersioningConfiguration"))
    if found.get("MfaDelete") == "Enabled":
        raise FeatureNotImplemented("MfaDelete", "VersioningConfiguration")
    return _VERSIONING[found["Status"]]


_VERSIONING: Final = {"Enabled": Versioning.ENABLED, "Suspended": Versioning.SUSPENDED}


def render_versioning(state: Versioning) -> bytes:
    """Render a ``VersioningConfiguration``, which is empty if the bucket was never versioned."""
    status = "" if state is Versioning.NEVER else element("Status", state.name.capitalize())
    return document("VersioningConfiguration", status)


def render_copy_result(*, etag: str, modified_ms: int, checksum: Checksum) -> bytes:
    """Render a ``CopyObjectResult`` document."""
    digest = b64encode(checksum.digest).decode()
    return document(
        "CopyObjectResult",
        element("LastModified", format_iso(modified_ms // 1000)),
        element("ETag", f'"{etag}"'),
        element(f"Checksum{checksum.algorithm.name}", digest),
        element("ChecksumType", FULL_OBJECT),
    )


def render_delete_result(
    request: DeleteRequest,
    outcomes: Sequence[Rejection | Deleted | S3Error | None],
    id_of: Callable[[VersionNumber], str],
) -> bytes:
    """Render a ``DeleteResult`` in request order. An outcome of None means deleted or absent."""
    parts = []
    for entry, outcome in zip(request.entries, outcomes, strict=True):
        named = element("Key", entry.key)
        if entry.version_id is not None:
            named += element("VersionId", entry.version_id)
        if not isinstance(outcome, Rejection | S3Error):
            if not request.quiet:
                marker = ""
                if outcome is not None and outcome.is_marker:
                    made = element("DeleteMarkerVersionId", id_of(outcome.version))
                    marker = f"<DeleteMarker>true</DeleteMarker>{made}"
                parts.append(f"<Deleted>{named}{marker}</Deleted>")
            continue
        subject = Subject(key=entry.key, version_id=entry.version_id or "")
        error = outcome if isinstance(outcome, S3Error) else s3_error_for(outcome, subject)
        parts.append(
            f"<Error>{named}{element('Code', error.code)}"
            f"{element('Message', error.message)}</Error>"
        )
    return document("DeleteResult", *parts)
