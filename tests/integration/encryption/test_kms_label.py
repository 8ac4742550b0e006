"""``aws:kms`` as a label on SSE-S3, as boto3 sees it on a real node."""

import itertools
import json
from base64 import b64encode
from urllib.parse import urlencode

import pytest
import urllib3

from sos.client import Client, Copy, Move, Put
from tests.support.cluster.backups import unstarted_node
from tests.support.cluster.encryption import SSE, SSE_C
from tests.support.cluster.identity import allow, aws_client, create_user
from tests.support.cluster.kms_label import (
    AES,
    ALIAS,
    ALIAS_ARN,
    ARN,
    KMS,
    LABELLED,
    REPORTED_ARN,
    SPELLINGS,
    SSE_S3,
    WITH_BUCKET_KEY,
    configure,
    kms_rule,
    label,
    rule_of,
    upload,
)
from tests.support.cluster.master_keys import NEW_KEY, give_keys
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.operator import error_code, refusal, run, run_json, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos, sos_json
from tests.support.s3.bucket_settings import put_policy
from tests.support.s3.kms import deny_other_keys, require_keys
from tests.support.s3.minio import outcome

NAMES = itertools.count()
KEY_ID = f"{SSE}-aws-kms-key-id"
CONTEXT = f"{SSE}-context"


def context(document):
    return {"SSEKMSEncryptionContext": b64encode(document).decode()}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    environment = {"SOS_MASTER_KEY": MASTER_KEY, "SOS_S3_SUPERSET": "true"}
    directory = tmp_path_factory.mktemp("kms")
    with Cluster(directory, count=1, environment=environment) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def s3(node):
    return s3_client(node)


@pytest.fixture
def bucket(s3):
    name = f"kms-{next(NAMES)}"
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture
def target(bucket):
    return {"Bucket": bucket, "Key": "k"}


# --- objects --------------------------------------------------------------------------------------
@pytest.mark.parametrize("size", [0, 100, 200_000])
def test_every_spelling_stores_the_label_and_reports_one_arn(s3, target, size):
    body = b"x" * size
    for spelling in SPELLINGS:
        written = s3.put_object(**target, Body=body, **KMS, **spelling)
        read = s3.get_object(**target)
        assert {label(written), label(read), label(s3.head_object(**target))} == {LABELLED}
        assert read["Body"].read() == body


def test_every_step_of_an_upload_reports_the_label(s3, target):
    steps = upload(s3, target, **KMS, BucketKeyEnabled=True)
    read = s3.get_object(**target)
    assert {label(response) for response in (*steps, read)} == {WITH_BUCKET_KEY}
    assert read["Body"].read() == b"data"
    created = s3.create_multipart_upload(**target, **KMS)
    part = s3.upload_part_copy(
        **target, UploadId=created["UploadId"], PartNumber=1, CopySource=target
    )
    assert label(part) == LABELLED


def test_copy_takes_its_label_from_the_request_or_else_from_the_source(s3, target):
    s3.put_object(**target, Body=b"data")
    for arguments, expected in ((KMS, LABELLED), (AES, SSE_S3), (KMS, LABELLED)):
        copied = s3.copy_object(**target, CopySource=target, **arguments)
        read = s3.get_object(**target)
        assert (label(copied), label(read), read["Body"].read()) == (expected, expected, b"data")
    assert label(s3.copy_object(**target | {"Key": "c"}, CopySource=target)) == LABELLED


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (KMS | {"SSEKMSKeyId": "other"}, "KMS.NotFoundException"),
        (KMS | {"SSEKMSKeyId": ARN + "2"}, "KMS.NotFoundException"),
        (KMS | {"SSEKMSKeyId": "alias/other"}, "KMS.NotFoundException"),
        (KMS | {"SSEKMSKeyId": ALIAS_ARN + "2"}, "KMS.NotFoundException"),
        (KMS | {"SSEKMSEncryptionContext": '{"a": "b"}'}, "InvalidArgument"),
        *(
            (KMS | context(document), "InvalidArgument")
            for document in (b"null", b"[]", b'{"a": 1}', b'{"a": {}}', b'{"a": "\xff"}', b"{")
        ),
        (AES | context(b"{}"), "InvalidArgument"),
        (context(b"{}"), "InvalidArgument"),
        ({"ServerSideEncryption": "aws:kms:dsse"}, "NotImplemented"),
        (AES | {"SSEKMSKeyId": "sos"}, "InvalidArgument"),
        ({"SSEKMSKeyId": "sos"}, "InvalidArgument"),
        (KMS | SSE_C, "InvalidArgument"),
    ],
)
def test_refused_request_stores_nothing(s3, bucket, target, arguments, code):
    source = {"Bucket": bucket, "Key": "source"}
    s3.put_object(**source)
    assert error_code(s3.put_object, **target, **arguments) == code
    assert error_code(s3.create_multipart_upload, **target, **arguments) == code
    assert error_code(s3.copy_object, **target, CopySource=source, **arguments) == code
    assert error_code(s3.head_object, **target) == "404"


def post_form(s3, target, fields):
    conditions = [{name: value} for name, value in fields.items()]
    form = s3.generate_presigned_post(**target, Fields=dict(fields), Conditions=conditions)
    return urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("f", b"form")})


def test_form_takes_the_same_options_as_a_put(s3, target):
    for suffix, value, code in (
        ("aws-kms-key-id", "other", b"KMS.NotFoundException"),
        ("context", "{}", b"InvalidArgument"),
        ("bucket-key-enabled", "yes", b"InvalidArgument"),
    ):
        assert code in post_form(s3, target, {SSE: "aws:kms", f"{SSE}-{suffix}": value}).data
    assert error_code(s3.head_object, **target) == "404"
    fields = {SSE: "aws:kms", KEY_ID: ARN, f"{SSE}-bucket-key-enabled": "true"}
    response = post_form(s3, target, fields)
    assert (response.status, response.headers[KEY_ID]) == (204, REPORTED_ARN)
    assert label(s3.head_object(**target)) == WITH_BUCKET_KEY


def put_presigned(s3, target, parameters):
    def add_query(request, **_):
        request.url += f"?{urlencode(parameters)}"

    s3.meta.events.register("before-sign.s3.PutObject", add_query)
    url = s3.generate_presigned_url("put_object", target)
    s3.meta.events.unregister("before-sign.s3.PutObject", add_query)
    return urllib3.request("PUT", url, body=b"x")


def test_presigned_url_takes_the_options_from_its_query(s3, target):
    def put(name, value):
        return put_presigned(s3, target, {SSE: "aws:kms", name: value})

    assert b"KMS.NotFoundException" in put(KEY_ID, "other").data
    assert b"InvalidArgument" in put(CONTEXT, "{}").data
    assert put(KEY_ID, "sos").status == 200
    assert label(s3.head_object(**target)) == LABELLED


@pytest.mark.parametrize("document", ["{}", '{"tenant": "Zürich ~~~???", "empty": ""}'])
def test_every_write_takes_a_context_that_no_read_needs(s3, bucket, document):
    def at(key):
        return {"Bucket": bucket, "Key": key}

    arguments = KMS | context(document.encode())
    headers = {SSE: "aws:kms", CONTEXT: arguments["SSEKMSEncryptionContext"]}
    s3.put_object(**at("put"), Body=b"data", **arguments)
    s3.copy_object(**at("copy"), CopySource=at("put"), **arguments)
    upload(s3, at("parts"), **arguments)
    assert post_form(s3, at("form"), headers).status == 204
    assert put_presigned(s3, at("presigned"), headers).status == 200
    for key in ("put", "copy", "parts", "form", "presigned"):
        assert label(s3.get_object(**at(key))) == LABELLED


# --- defaults -------------------------------------------------------------------------------------
@pytest.mark.parametrize("key_id", ["", "sos", ARN, ALIAS])
def test_default_is_reported_as_it_was_sent_and_labels_new_objects(s3, bucket, target, key_id):
    configure(s3, bucket, kms_rule(key_id))
    assert rule_of(s3, bucket) == kms_rule(key_id)
    responses = [s3.put_object(**target), *upload(s3, target), s3.head_object(**target)]
    assert {label(response) for response in responses} == {LABELLED}
    assert label(s3.put_object(**target, **AES)) == SSE_S3


def test_default_with_another_key_is_refused(s3, bucket):
    refused = error_code(lambda: configure(s3, bucket, kms_rule("other")))
    assert refused == "KMS.NotFoundException"


def test_bucket_key_of_a_request_overrides_that_of_the_bucket(s3, bucket, target):
    configure(s3, bucket, kms_rule(has_bucket_key=True))
    assert (
        label(s3.put_object(**target)) == label(s3.put_object(**target, **KMS)) == WITH_BUCKET_KEY
    )
    assert label(s3.put_object(**target, BucketKeyEnabled=False)) == LABELLED
    assert label(s3.put_object(**target, **AES, BucketKeyEnabled=True)) == SSE_S3
    configure(s3, bucket, kms_rule())
    s3.put_object(**target, BucketKeyEnabled=True)
    assert label(s3.head_object(**target)) == WITH_BUCKET_KEY


def test_default_can_block_customer_keys(s3, bucket, target):
    rule = kms_rule("sos") | {"BlockedEncryptionTypes": {"EncryptionType": ["SSE-C"]}}
    configure(s3, bucket, rule)
    assert rule_of(s3, bucket) == rule
    assert error_code(s3.put_object, **target, **SSE_C) == "AccessDenied"
    assert label(s3.put_object(**target)) == LABELLED


def test_bucket_show_names_the_key(node, s3, bucket):
    assert run_json(node, "bucket", "show", bucket)["default_kms_key"] is None
    configure(s3, bucket, kms_rule(ARN))
    assert run_json(node, "bucket", "show", bucket)["default_kms_key"] == "sos"
    assert "SSE-KMS by default, with the key sos" in run(node, "bucket", "show", bucket).stdout


# --- policies -------------------------------------------------------------------------------------
def test_bucket_show_names_the_limits_of_kms_objects(node, s3, bucket):
    configure(s3, bucket, kms_rule())
    iam = aws_client(node, "iam")
    create_user(iam, "blind", allow("s3:*"), allow("kms:Decrypt", Effect="Deny"))
    assert run(node, "bucket", "public", bucket).exit_code == 0
    shown = " ".join(run(node, "bucket", "show", bucket).stdout.split())
    assert "its aws:kms objects need a signed request" in shown
    assert "a Deny limits reading aws:kms objects" in shown


def deny(operator, value, key=KEY_ID):
    condition = {operator: {f"s3:{key}": value}}
    return {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Condition": condition}


@pytest.fixture(scope="module")
def writer(node):
    key = run_json(node, "user", "create", "writer", "--policy", "AmazonS3FullAccess")
    return s3_client(node, key["access_key"], key["secret_key"])


def explain(bucket, arguments):
    headers = {SSE: arguments.get("ServerSideEncryption"), KEY_ID: arguments.get("SSEKMSKeyId")}
    context = [f"--context=s3:{name}={value}" for name, value in headers.items() if value]
    return "policy", "explain", "writer", "s3:PutObject", f"{bucket}/k", *context


def may_write(node, writer, target, arguments):
    """Return the decision on which a PUT, an upload and `sos policy explain` agree."""
    put = outcome(writer.put_object, **target, **arguments)
    assert outcome(lambda: upload(writer, target, **arguments)[-1]) == put
    assert put in ("ok", "AccessDenied")
    explained = run(node, *explain(target["Bucket"], arguments), "--json")
    assert json.loads(explained.stdout)["is_allowed"] == (put == "ok")
    return put == "ok"


@pytest.mark.parametrize(
    ("operator", "value", "is_ours"),
    [
        ("String{}Equals", "sos", True),
        ("String{}Equals", "arn:aws:kms:sos", True),
        ("String{}Equals", "arn:aws:kms:us-east-2:999999999999:key/sos", True),
        ("String{}Equals", "arn:aws:kms:${aws:RequestedRegion}:1:key/sos", True),
        ("Arn{}Like", "arn:aws:kms:us-east-1:*", True),
        ("String{}Like", "*/sos", True),
        ("String{}Equals", REPORTED_ARN, True),
        ("String{}Equals", ALIAS_ARN, True),
        ("String{}Equals", ARN + "2", False),
        ("String{}Like", "other*", False),
    ],
)
def test_no_spelling_of_the_key_changes_a_decision(
    node, s3, writer, bucket, target, operator, value, is_ours
):
    for negation in ("", "Not"):
        put_policy(s3, bucket, deny(operator.format(negation), value))
        decisions = {may_write(node, writer, target, KMS | spelling) for spelling in SPELLINGS}
        assert decisions == {is_ours == bool(negation)}
        assert may_write(node, writer, target, AES) == (not negation)


def test_policy_that_requires_the_label_covers_forms_copies_and_moves(
    node, s3, writer, bucket, target
):
    s3.put_object(Bucket=bucket, Key="aes", **AES)
    put_policy(s3, bucket, deny("StringNotEquals", "aws:kms", SSE), deny("StringNotEquals", ARN))
    decisions = [may_write(node, writer, target, arguments) for arguments in ({}, AES, KMS)]
    assert decisions == [False, False, True]
    assert post_form(writer, target, {SSE: "AES256"}).status == 403
    assert post_form(writer, target, {SSE: "aws:kms"}).status == 204
    assert outcome(writer.copy_object, **target, CopySource=target, **AES) == "AccessDenied"
    assert outcome(writer.copy_object, **target, CopySource=target, **KMS) == "ok"
    renames = [
        outcome(writer.rename_object, Bucket=bucket, Key="moved", RenameSource=f"{bucket}/{key}")
        for key in ("aes", "k")
    ]
    assert renames == ["AccessDenied", "ok"]


def test_part_cannot_claim_a_label_that_its_upload_lacks(s3, writer, bucket, target):
    named = {**target, "UploadId": writer.create_multipart_upload(**target, **AES)["UploadId"]}

    def claim_label(request, **_):
        request.headers[SSE] = "aws:kms"

    writer.meta.events.register("before-sign.s3.UploadPart", claim_label)
    try:
        assert error_code(writer.upload_part, **named, PartNumber=1) == "InvalidRequest"
        put_policy(s3, bucket, deny("StringNotEquals", "sos"))
        assert error_code(writer.upload_part, **named, PartNumber=1) == "AccessDenied"
    finally:
        writer.meta.events.unregister("before-sign.s3.UploadPart", claim_label)


@pytest.mark.usefixtures("writer")
def test_explain_refuses_a_request_that_s3_would_refuse(node, bucket):
    foreign = KMS | {"SSEKMSKeyId": "other"}
    assert "the only key is 'sos'" in refusal(node, *explain(bucket, foreign))
    assert "also needs" in refusal(node, *explain(bucket, {"SSEKMSKeyId": "sos"}))


# --- other features -------------------------------------------------------------------------------
def labels_in(s3, bucket):
    keys = [row["Key"] for row in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    reads = {key: s3.get_object(Bucket=bucket, Key=key) for key in keys}
    assert {read["Body"].read() for read in reads.values()} == {b"data"}
    return {key: label(read) for key, read in reads.items()}


def test_transaction_labels_its_puts_and_keeps_the_labels_of_its_sources(s3, bucket):
    s3.put_object(Bucket=bucket, Key="aes", Body=b"data", **AES)
    s3.put_object(Bucket=bucket, Key="kms", Body=b"data", **KMS, BucketKeyEnabled=True)
    configure(s3, bucket, kms_rule())
    steps = [Put("put", b"data"), Copy("copy", source="kms"), Move("move", source="aes")]
    Client(s3).transaction(bucket, steps)
    s3.rename_object(Bucket=bucket, Key="renamed", RenameSource=f"{bucket}/kms")
    expected = {"copy": WITH_BUCKET_KEY, "renamed": WITH_BUCKET_KEY}
    assert labels_in(s3, bucket) == expected | {"put": LABELLED, "move": SSE_S3}


def test_fork_and_rollback_keep_labels_and_the_default(s3, bucket, target):
    configure(s3, bucket, kms_rule("sos"))
    s3.put_object(**target, Body=b"data")
    snapshots = Client(s3).snapshots(bucket)
    snapshots.create("before")
    s3.copy_object(**target, CopySource=target, **AES)
    assert [difference.key for difference in snapshots.diff("before")] == ["k"]
    snapshots.fork(f"{bucket}-fork", snapshot="before")
    snapshots.rollback("before")
    for name in (bucket, f"{bucket}-fork"):
        assert (labels_in(s3, name), rule_of(s3, name)) == ({"k": LABELLED}, kms_rule("sos"))


def test_labels_and_defaults_survive_a_rotation_and_both_kinds_of_restore(tmp_path):
    expected = {"aes": SSE_S3, "parts": LABELLED, "small": WITH_BUCKET_KEY}
    backup = tmp_path / "backup"

    def check(node, bucket):
        s3 = s3_client(node)
        assert (labels_in(s3, bucket), rule_of(s3, bucket)) == (expected, kms_rule(ARN))

    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        give_keys(node, MASTER_KEY)
        cluster.start()
        s3 = s3_client(node)
        s3.create_bucket(Bucket="kept")
        configure(s3, "kept", kms_rule(ARN))
        s3.put_object(Bucket="kept", Key="aes", Body=b"data", **AES)
        s3.put_object(Bucket="kept", Key="small", Body=b"data", BucketKeyEnabled=True)
        upload(s3, {"Bucket": "kept", "Key": "parts"})
        back_up(node, backup)

        give_keys(node, MASTER_KEY, NEW_KEY)
        assert "can be removed" in run(node, "master-key", "rotate").stdout
        sos_json("restore", backup, "--bucket", "kept", "--into", "again", *admin_of(node))
        cluster.stop_node(node)
        give_keys(node, NEW_KEY)
        cluster.start()
        check(node, "kept")
        check(node, "again")

    (tmp_path / "restored").mkdir()
    with unstarted_node(tmp_path / "restored") as cluster:
        (node,) = cluster.nodes
        assert sos("restore", backup, "--data", node.data).returncode == 0
        node.environment = {"SOS_MASTER_KEY": MASTER_KEY}
        cluster.start()
        check(node, "kept")


def test_restore_and_doctor_report_policies_that_require_another_key(tmp_path):
    def doctor():
        findings = json.loads(run(node, "doctor", "--json").stdout)
        return [row["what"] for row in findings if row["code"] == "policy-requires-another-kms-key"]

    with Cluster(tmp_path, count=1, environment={"SOS_MASTER_KEY": MASTER_KEY}) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        s3 = s3_client(node)
        for name in ("both", "foreign", "forbidden"):
            s3.create_bucket(Bucket=name)
        require_keys(s3, "both", "main", ARN)
        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject"}
        put_policy(s3, "forbidden", deny | {"Condition": {"StringLike": {f"s3:{KEY_ID}": "*"}}})
        assert doctor() == []

        require_keys(s3, "foreign", "main")
        iam = aws_client(node, "iam")
        create_user(iam, "ann", deny_other_keys("both", "main"))
        only_main = {"StringEquals": {f"s3:{KEY_ID}": "main"}}
        create_user(iam, "bob", allow("s3:PutObject", Condition=only_main))
        found = "\n".join(doctor())
        for holder in ("bucket foreign", "user ann", "user bob"):
            assert f"{holder} requires another KMS key than 'sos'" in found

        back_up(node, tmp_path / "backup")
        for name, count in (("both", 0), ("foreign", 1)):
            selection = f"--bucket={name}", f"--into={name}-2"
            report = sos_json("restore", tmp_path / "backup", *selection, *admin_of(node))
            messages = [row["message"] for row in report["protection_differences"]]
            assert sum("List 'sos' there" in message for message in messages) == count, messages
