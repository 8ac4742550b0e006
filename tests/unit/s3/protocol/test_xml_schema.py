"""Every request document is checked against its schema, whichever way it was saved."""

from itertools import product

import botocore.session
import pytest

from sos.s3.access.buckets.acl import parse_acl_document
from sos.s3.access.buckets.bucket_settings import parse_block
from sos.s3.documents.lifecycle import parse_lifecycle
from sos.s3.documents.multipart import parse_complete
from sos.s3.documents.object_lock import parse_legal_hold, parse_lock_configuration, parse_retention
from sos.s3.protocol.xml import parse_delete, parse_document, parse_versioning
from sos.s3.protocol.xml_schema import SCHEMAS
from sos.shared.xml_text import NAMESPACE
from tests.support.s3.requests import refusal

WEEK = "<Expiration><Days>7</Days></Expiration>"
TAG = "<Tag><Key>k</Key><Value>v</Value></Tag>"
OBJECT = "<Object><Key>k</Key></Object>"
PART = "<Part><PartNumber>1</PartNumber><ETag>e</ETag></Part>"
RETENTION = "<Mode>COMPLIANCE</Mode><RetainUntilDate>2040-01-01T00:00:00Z</RetainUntilDate>"


def wrap(root, content):
    return f'<{root} xmlns="{NAMESPACE}">{content}</{root}>'.encode()


def rule(content):
    return f"<Rule><Status>Enabled</Status>{content}</Rule>"


def lifecycle(content):
    return wrap("LifecycleConfiguration", rule(content))


# --- the API model ---
def model_documents():
    """The shape of each request body in botocore's model that has a schema, by operation."""
    model = botocore.session.get_session().get_service_model("s3")
    for operation in model.operation_names:
        request = model.operation_model(operation).input_shape
        if request is not None and "payload" in request.serialization:
            shape = request.members[request.serialization["payload"]]
            if shape.serialization.get("name") in SCHEMAS:
                yield operation, shape


def model_children(shape):
    """Element name, shape and whether it repeats, for each child of a structure or list."""
    if shape.type_name == "list":
        yield shape.member.serialization.get("name", "member"), shape.member, True
        return
    for member, child in shape.members.items():
        name = child.serialization.get("name", member)
        if child.serialization.get("flattened"):
            yield name, child.member, True
        elif not child.serialization.get("xmlAttribute"):
            yield name, child, False


def differences(shape, schema, path):
    if schema.missing_feature:
        return
    if (shape.type_name in ("structure", "list")) != (schema.children is not None):
        yield f"{path}: text in one, elements in the other"
    elif schema.children is None:
        for value in getattr(shape, "enum", ()):
            if schema.read is not None and schema.read(value) != value:
                yield f"{path}: the value {value} is refused"
    else:
        for name, child, repeats in model_children(shape):
            known = schema.children.get(name)
            if known is None or known.is_minio_extension:
                yield f"{path}/{name}: neither implemented nor refused with 501"
                continue
            if repeats and not known.is_repeatable and not known.missing_feature:
                yield f"{path}/{name}: may repeat"
            yield from differences(child, known, f"{path}/{name}")


def test_schemas_know_every_element_of_the_api_model():
    found, roots = set(), set()
    for _, shape in model_documents():
        root = shape.serialization["name"]
        roots.add(root)
        found.update(differences(shape, SCHEMAS[root], root))
    # One is an extension of SOS, and the other belongs to S3 Control.
    assert roots | {"LeadingSlashConfiguration", "TagResourceRequest"} == set(SCHEMAS)
    # The model has lists here, but a bucket has one rule of each kind.
    assert found == {
        "OwnershipControls/Rule: may repeat",
        "ServerSideEncryptionConfiguration/Rule: may repeat",
    }


def test_shape_names_are_accepted_as_root_names():
    for operation, shape in model_documents():
        root = shape.serialization["name"]
        if operation != "PutBucketNotification":  # deprecated before any SDK sent shape names
            assert shape.name in (root, *SCHEMAS[root].aliases)


@pytest.mark.parametrize(
    ("parse", "root", "old_root", "content"),
    [
        (parse_complete, "CompleteMultipartUpload", "CompletedMultipartUpload", PART),
        (parse_retention, "Retention", "ObjectLockRetention", RETENTION),
        (parse_legal_hold, "LegalHold", "ObjectLockLegalHold", "<Status>ON</Status>"),
        (
            parse_lifecycle,
            "LifecycleConfiguration",
            "BucketLifecycleConfiguration",
            rule(f"<Filter/>{WEEK}"),
        ),
    ],
)
def test_root_names_of_older_sdks(parse, root, old_root, content):
    assert parse(wrap(old_root, content)) == parse(wrap(root, content))


# --- errors ---
@pytest.mark.parametrize("root", SCHEMAS)
@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ("\n<Bogus/>", "<Bogus> at line 2 (/{root}/Bogus) is unknown or misplaced"),
        ("logs/", "<{root}> at line 1 (/{root}) has the stray text 'logs/'"),
    ],
)
def test_every_document_refuses_unknown_content(root, content, problem):
    error = refusal(parse_document, wrap(root, content), root)
    assert error.code == "MalformedXML"
    assert problem.format(root=root) in error.message


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (f"<Filter>logs/</Filter>{WEEK}", "/Rule/Filter) has the stray text 'logs/'"),
        (f"<Filter><Prefix/>logs/</Filter>{WEEK}", "has the stray text 'logs/'"),
        (f"<Filter><![CDATA[logs/]]></Filter>{WEEK}", "has the stray text 'logs/'"),
        (f'<Filter Prefix="logs/"/>{WEEK}', "has the unknown attribute 'Prefix'"),
        (f'<Filter><Prefix value="logs/"/></Filter>{WEEK}', "has the unknown attribute 'value'"),
        (f"<Filter><Prefix><Key>logs/</Key></Prefix></Filter>{WEEK}", "<Prefix> holds only text"),
        (f"<Prefix/>{TAG}{WEEK}", "/Rule/Tag) is unknown or misplaced"),
        (f"<Filter><prefix>a</prefix></Filter>{WEEK}", "case-sensitive, write <Prefix>"),
        (f"<Filter/><Filter>{TAG}</Filter>{WEEK}", "/Rule/Filter[2]) is repeated"),
        (f"<Filter><And/></Filter>{WEEK}", "needs at least one condition"),
        (f"<Filter><Tag/></Filter>{WEEK}", "needs a <Key> element"),
        (f"<Filter><ObjectSizeLessThan/></Filter>{WEEK}", "is ''; expected a whole number"),
        (f"<Filter><Prefix>a</Prefix>{TAG}</Filter>{WEEK}", "put them all into one <And>"),
        ("<Filter/><Expiration><Days>7 days</Days></Expiration>", "expected a whole number"),
        ("<Filter/><Expiration><Date>soon</Date></Expiration>", "expected an ISO 8601 date"),
        (
            "<Filter/><NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>"
            "<NewerNonCurrentVersions>5</NewerNonCurrentVersions></NoncurrentVersionExpiration>",
            "write <NewerNoncurrentVersions>",
        ),
        (
            "<Filter/><Expiration><Days>7</Days>"
            "<ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>",
            "MinIO extension",
        ),
        (
            f"<Filter/>{WEEK}<DelMarkerExpiration><Days>1</Days></DelMarkerExpiration>",
            "MinIO extension",
        ),
    ],
)
@pytest.mark.parametrize("minio_compat", [False, True])
def test_mistake_in_a_lifecycle_rule_is_named(content, problem, minio_compat):
    error = refusal(parse_lifecycle, lifecycle(content), minio_compat=minio_compat)
    assert error.code == "MalformedXML"
    assert problem in error.message
    assert "--s3-compat" not in error.message


def test_position_has_the_line_and_the_index_among_siblings():
    rules = rule(f"<Filter/>{WEEK}") + "\n" + rule("<Filter/>\n<Days>7</Days>")
    data = b'\n\n<?xml version="1.0"?>\n' + wrap("LifecycleConfiguration", rules)
    message = refusal(parse_lifecycle, data).message
    assert "<Days> at line 6 (/LifecycleConfiguration/Rule[2]/Days)" in message


def test_syntax_error_has_its_line():
    assert "line 2" in refusal(parse_delete, b"<Delete>\n<Object></Delete>").message


@pytest.mark.parametrize(
    "content",
    [
        f"{OBJECT}<Quiet>yes</Quiet>",
        f"{OBJECT}<Quiet>true</Quiet><Quiet>false</Quiet>",
        "<Object><Key>k</Key><VersionID>v</VersionID></Object>",
        "<Object><Key>k</Key><Etag>e</Etag></Object>",
        "<Object><Key>dir/<b/>file</Key></Object>",
        f"{OBJECT}<VersionId>v</VersionId>",
    ],
)
def test_delete_is_never_widened(content):
    assert refusal(parse_delete, wrap("Delete", content)).code == "MalformedXML"


def test_empty_conditions_of_a_delete_are_kept():
    data = wrap("Delete", "<Object><Key>k</Key><VersionId/><ETag/></Object>")
    (entry,) = parse_delete(data).entries
    assert (entry.version_id, entry.etag) == ("", "")


@pytest.mark.parametrize(
    ("parse", "data", "name"),
    [
        (parse_retention, wrap("Retention", f"{RETENTION}<EventHold>ON</EventHold>"), "EventHold"),
        (
            parse_lock_configuration,
            wrap(
                "ObjectLockConfiguration",
                "<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
                "<Mode>COMPLIANCE</Mode><Days>1</Days><DefaultEventHold><Days>9</Days>"
                "</DefaultEventHold></DefaultRetention></Rule>",
            ),
            "DefaultEventHold",
        ),
        (parse_lifecycle, lifecycle(f"<Filter/>{WEEK}<Transition/>"), "Transition"),
    ],
)
def test_element_that_only_aws_implements_is_501(parse, data, name):
    error = refusal(parse, data)
    assert error.status == 501
    assert f"<{name}> at line 1 (/" in error.message


def test_mfa_delete_as_minio_py_spells_it():
    def versioning(value):
        content = f"<Status>Enabled</Status><MFADelete>{value}</MFADelete>"
        return wrap("VersioningConfiguration", content)

    assert parse_versioning(versioning("Disabled")).name == "ENABLED"
    assert refusal(parse_versioning, versioning("Enabled")).status == 501


# --- accepted variations ---
def test_part_may_repeat_the_fields_of_a_listing():
    part = (
        "<Part><Size>5</Size><ETag>e</ETag><LastModified>2030-01-01T00:00:00Z</LastModified>"
        "<ChecksumSHA1/><ChecksumCRC32>AAAAAA==</ChecksumCRC32><PartNumber>1</PartNumber></Part>"
    )
    (parsed,) = parse_complete(wrap("CompleteMultipartUpload", part))
    assert (parsed.number, parsed.etag, parsed.checksum.digest) == (1, "e", bytes(4))


def test_acl_may_have_display_names_and_xsi_attributes():
    owner = "0a" * 32
    person = f"<DisplayName>me</DisplayName><ID>{owner}</ID>"
    grantee = 'Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type'
    grants = (
        f'<Grant><Permission>FULL_CONTROL</Permission><{grantee}="CanonicalUser">{person}'
        "</Grantee></Grant>"
    )
    content = f"<AccessControlList>{grants}</AccessControlList><Owner>{person}</Owner>"
    data = wrap("AccessControlPolicy", content)
    assert parse_acl_document(data, owner_id=owner, bucket_owner_id=owner) == "private"


def test_whitespace_is_dropped_around_values_but_not_around_names():
    padded = (
        "<Rule><Status>\n Enabled\n</Status><Filter>\n<Prefix> a </Prefix>\n</Filter>"
        "<Expiration><Days> 7\t</Days></Expiration></Rule>"
    )
    (parsed,) = parse_lifecycle(wrap("LifecycleConfiguration", padded))
    assert (parsed.is_enabled, parsed.days, parsed.prefix) == (True, 7, " a ")


@pytest.mark.parametrize(("text", "value"), [(" True ", True), ("1", True), ("0", False)])
def test_spellings_of_booleans(text, value):
    assert parse_delete(wrap("Delete", f"{OBJECT}<Quiet>{text}</Quiet>")).quiet is value
    block = wrap("PublicAccessBlockConfiguration", f"<BlockPublicAcls>{text}</BlockPublicAcls>")
    assert parse_block(block) == (b"1000" if value else b"0000")


@pytest.mark.parametrize(
    ("encoding", "declared", "blanks"),
    [
        *product(["utf-8", "utf-8-sig"], [None, "UTF-8"], ["", "\r\n  "]),
        *product(["utf-16"], [None, "utf-16"], [""]),
        ("utf-16-le", "UTF-16LE", ""),
        ("utf-16-be", "UTF-16BE", ""),
        # An editor converts a file without updating its declaration, and the mark then decides.
        ("utf-16", "UTF-8", ""),
        ("utf-8-sig", "utf-16", ""),
        ("utf-8-sig", "ISO-8859-1", ""),
    ],
)
def test_document_reads_the_same_however_it_was_saved(encoding, declared, blanks):
    declaration = f'<?xml version="1.0" encoding="{declared}"?>\r\n' if declared else ""
    text = f"{blanks}{declaration}<Delete><Object><Key>é😀</Key></Object></Delete>\r\n"
    assert parse_delete(text.encode(encoding)).entries[0].key == "é😀"


def test_declared_single_byte_encoding_is_used():
    text = '<?xml version="1.0" encoding="{}"?><Delete><Object><Key>é</Key></Object></Delete>'
    assert parse_delete(text.format("ISO-8859-1").encode("latin-1")).entries[0].key == "é"
    for declared in ("US-ASCII", "windows-9", "UTF-7", "UTF-8"):
        error = refusal(parse_delete, text.format(declared).encode("latin-1"))
        assert error.code == "MalformedXML"
        assert "encoding" in error.message


@pytest.mark.parametrize("encoding", ["utf-7", "cp037"])
def test_encoding_that_could_hide_markup_from_the_limits_is_refused(encoding):
    declared = encoding.replace("cp", "IBM")
    text = f'<?xml version="1.0" encoding="{declared}"?><Delete>{OBJECT}</Delete>'
    assert "use UTF-8" in refusal(parse_delete, text.encode(encoding)).message


def test_document_that_is_not_in_its_declared_encoding_is_refused():
    text = f'<?xml version="1.0" encoding="utf-16"?><Delete>{OBJECT}</Delete>'
    assert "UTF-8" in refusal(parse_delete, text.encode()).message


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-32"])
@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (f"<Delete>{OBJECT * 7000}</Delete>", "more than 24000 tags"),
        ("<Delete" + ' a=""' * 25_000 + "/>", "more than 24000 tags or attributes"),
        (f"<!DOCTYPE Delete><Delete>{OBJECT}</Delete>", "a DOCTYPE is not allowed"),
    ],
    ids=["tags", "attributes", "doctype"],
)
def test_limits_hold_before_parsing_in_every_encoding(encoding, text, problem):
    assert problem in refusal(parse_delete, text.encode(encoding)).message
