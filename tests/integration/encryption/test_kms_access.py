"""Who may read and write aws:kms objects, and which encryption a copy keeps."""

import json
from base64 import b64encode
from contextlib import closing, contextmanager
from copy import replace
from typing import NamedTuple

import boto3
import pytest
import urllib3
from botocore.config import Config

from sos.base.features import LEVEL_TRUSTED_TIME
from sos.base.names.kms_key import KmsKey
from sos.catalog.schema.commands import AdoptMasterKey, RaiseLevel, SetDefaultEncryption
from sos.catalog.schema.security.identities import IdentityKind
from sos.config.master_key import MasterKeys
from sos.s3.access.buckets.rules_cache import RulesCache
from sos.s3.access.reports.explain import explain
from sos.s3.access.reports.prediction import Predictor, Target
from sos.s3.auth.session_token import SessionKind
from sos.s3.settings import S3Settings
from tests.support.cluster.encryption import SSE, key_headers
from tests.support.cluster.identity import allow
from tests.support.s3.accounts import add_guest
from tests.support.s3.endpoint import serve
from tests.support.s3.identities import Identities, with_statements
from tests.support.s3.mirror_source import Source
from tests.support.s3.routes import Route, plain
from tests.support.s3.snapshots import Past
from tests.support.s3.transactions import copy, element, move, put, rename, transact

KMS = {SSE: "aws:kms"}
SSE_S3 = {SSE: "AES256"}
EVERYTHING = allow(["s3:*", "sos:*", "sos:MirrorBucket"])
DECRYPT, GENERATE = "kms:Decrypt", "kms:GenerateDataKey"
OBJECT_ARN = "kms:EncryptionContext:aws:s3:arn"


def deny(action, resource="*", **more):
    return allow(action, resource, Effect="Deny", **more)


class Site:
    """An endpoint at the feature level of 0.9.0, with a master key and one user."""

    def __init__(self, endpoint, ids, keys):
        self.endpoint = endpoint
        self.ids = ids
        add_guest(endpoint)  # A cluster with a master key would refuse these secrets in clear.
        self.user = ids.identity(IdentityKind.USER)
        self.key = ids.key(user=self.user.unique_id)
        self.propose(AdoptMasterKey(key_id=keys.key_ids()[0], replaces=""))
        self.propose(RaiseLevel(level=LEVEL_TRUSTED_TIME))

    def propose(self, command):
        self.endpoint.start(self.endpoint.link.propose(command)).result(30)

    def user_with(self, *statements):
        self.user = with_statements(self.user, EVERYTHING, *statements)
        self.ids.change(put=[self.user])
        return self.ids.client(self.key)

    def explain(self, action, resource, **context):
        with self.endpoint.store.view() as view:
            return explain(view, self.user, action, resource, context, now_ms=1)


@contextmanager
def running(data, **settings):
    keys = MasterKeys("ab" * 32)
    with (
        serve(data, settings=S3Settings(superset=True, **settings), master_keys=keys) as endpoint,
        closing(Identities(endpoint)) as ids,
    ):
        yield Site(endpoint, ids, keys)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running(tmp_path_factory.mktemp("node")) as site:
        yield site


class Secrets(Past):
    """A bucket that has the objects ``kms`` and ``aes``, also in its snapshot ``t``."""

    def __init__(self, endpoint):
        super().__init__(endpoint)
        assert self.put(self.owner, "kms", KMS).status == 200
        assert self.put(self.owner, "aes", SSE_S3).status == 200
        self.json("PUT /BUCKET?sos-snapshots&name=t")

    def set_default(self, algorithm):
        rule = f"<SSEAlgorithm>{algorithm}</SSEAlgorithm>"
        for name in (
            *("ApplyServerSideEncryptionByDefault", "Rule", "ServerSideEncryptionConfiguration"),
        ):
            rule = f"<{name}>{rule}</{name}>"
        assert self.set("encryption", rule.encode()) == 200

    def start_upload(self, headers=None):
        return element(self.ask("POST /BUCKET/big?uploads", headers=headers), "UploadId")

    def copy_of(self, source, headers=None):
        """Copy ``source``, and return the encryption that a read of the copy reports."""
        headers = {"x-amz-copy-source": f"{self.name}/{source}", **(headers or {})}
        written = self.ask("PUT /BUCKET/copy", headers=headers)
        read = self.ask("GET /BUCKET/copy")
        assert (written.status, read.body) == (200, b"x")
        assert written.header(SSE) == read.header(SSE)
        return read.header(SSE)

    def anonymous(self, method, key, headers=None):
        route = Route(method=method, path=f"/{self.name}/{key}", status=0)
        lines = (f"{name}: {text}" for name, text in (headers or {}).items())
        return plain(self.guest, route, "", *lines).status


@pytest.fixture
def bucket(site):
    made = Secrets(site.endpoint)
    with made.owner, made.guest:
        yield made


def reads_of(bucket, client, key):
    """Return the status of each request that reveals the content of ``key``."""
    part = f"PUT /BUCKET/big?partNumber=1&uploadId={bucket.start_upload(SSE_S3)}"
    path = f"/BUCKET/{key}"
    return {
        bucket.ask(f"GET {path}", client).status,
        bucket.ask(f"GET {path}?versionId=null", client).status,
        bucket.ask(f"HEAD {path}", client, {"x-amz-checksum-mode": "ENABLED"}).status,
        bucket.ask(
            f"GET {path}?attributes", client, {"x-amz-object-attributes": "Checksum"}
        ).status,
        bucket.ask(f"GET /BUCKET--t-s3alias/{key}", client).status,
        bucket.ask(f"PUT /BUCKET/copy BUCKET/{key}", client).status,
        bucket.ask(f"PUT /BUCKET/copy BUCKET--t-s3alias/{key}", client).status,
        bucket.ask(f"{part} BUCKET/{key}", client).status,
        transact(client, bucket.name, copy("copy", key)).status,
        transact(client, bucket.name, move("moved", key)).status,
    }


def test_deny_of_decryption_covers_every_read(site, bucket):
    user = site.user_with(deny(DECRYPT))
    assert reads_of(bucket, user, "kms") == {403}
    assert rename(user, bucket.name, "renamed", "kms").status == 403
    assert reads_of(bucket, user, "aes") == {200}
    for line in ("HEAD /BUCKET/kms", "GET /BUCKET/kms?tagging", "GET /BUCKET"):
        assert bucket.ask(line, user).status == 200
    assert bucket.put(user, "new", KMS).status == 200
    assert "statement 2 of inline policy p" in bucket.ask("GET /BUCKET/kms", user).body.decode()
    assert reads_of(bucket, site.user_with(), "kms") == {200}


def test_deny_of_decryption_covers_undo(site, bucket):
    assert bucket.ask("PUT /BUCKET?sos-history&keep-s=3600").status == 204
    change = bucket.put(bucket.owner, "kms", {"x-sos-change": "true"}).header("x-sos-change")
    undo = {"op": "undo", "key": "kms", "change": change}
    for statements, status in (([deny(DECRYPT)], 403), ([deny(GENERATE)], 403), ([], 200)):
        assert transact(site.user_with(*statements), bucket.name, undo).status == status


def test_deny_covers_a_rollback_that_restores_a_kms_object(site, bucket):
    rollback = "POST /BUCKET?sos-rollback&snapshot=t"
    bucket.ask("DELETE /BUCKET/aes")
    assert bucket.ask(rollback, site.user_with(deny("kms:*"))).status == 200
    bucket.ask("DELETE /BUCKET/kms")
    for statements, status in (([deny(DECRYPT)], 403), ([deny(GENERATE)], 403), ([], 200)):
        assert bucket.ask(rollback, site.user_with(*statements)).status == status


def test_mirror_gets_no_data_key_that_it_may_not_decrypt(site):
    source = Source(site.endpoint, site.user_with(deny(DECRYPT)))
    with source.owner, source.guest:
        source.write("aes", headers=SSE_S3)
        source.round()
        assert list(source.entries()) == ["aes"]
        source.write("kms", headers=KMS)
        assert source.ask("POST", x_level=LEVEL_TRUSTED_TIME).code == "AccessDenied"
        assert source.ask("POST", x_level=0).code == "InvalidRequest"  # The target is too old.
        site.user_with()
        assert [entry.key for entry in source.round().changes.entries] == ["kms"]


def test_fork_cannot_lift_a_deny(site, bucket):
    by_name = deny(DECRYPT, Condition={"StringLike": {OBJECT_ARN: f"{bucket.arn}/*"}})
    fork = "POST /BUCKET?sos-fork&target=BUCKET-fork"
    assert bucket.ask(fork, site.user_with(by_name)).status == 403
    assert bucket.ask(fork, site.user_with(deny(DECRYPT))).status == 200


def test_deny_of_data_keys_covers_every_write(site, bucket):
    user = site.user_with(deny(GENERATE))

    def writes(headers):
        copying = {"x-amz-copy-source": f"{bucket.name}/kept", **headers}
        return {
            bucket.put(user, "new", headers).status,
            bucket.ask("PUT /BUCKET/new", user, copying).status,
            bucket.ask("POST /BUCKET/new?uploads", user, headers).status,
            transact(user, bucket.name, put("new"), headers=headers).status,
        }

    assert (writes(KMS), writes(SSE_S3), writes({})) == ({403}, {200}, {200})
    assert bucket.ask("PUT /BUCKET/new BUCKET/kms", user).status == 403
    assert bucket.ask("GET /BUCKET/kms", user).status == 200
    assert site.explain("PutObject", f"{bucket.name}/new").is_allowed
    assert not site.explain(
        "PutObject", f"{bucket.name}/new", **{f"s3:{SSE}": "aws:kms"}
    ).is_allowed
    bucket.set_default("aws:kms")
    assert (writes(SSE_S3), writes({})) == ({200}, {403})
    assert not site.explain("PutObject", f"{bucket.name}/new").is_allowed


def with_context(pairs):
    return KMS | {f"{SSE}-context": b64encode(json.dumps(pairs).encode()).decode()}


def test_transaction_takes_a_key_id_and_a_context(bucket):
    def code(headers):
        response = transact(bucket.owner, bucket.name, put("new"), headers=headers)
        return response.code if response.status != 200 else "ok"

    key_id = f"{SSE}-aws-kms-key-id"
    assert code(with_context([])) == "InvalidArgument"
    assert code(KMS | {key_id: "other"}) == "KMS.NotFoundException"
    assert code(with_context({"a": "b"}) | {key_id: "sos"}) == "ok"
    assert bucket.ask("GET /BUCKET/new").header(SSE) == "aws:kms"


def test_no_context_lifts_a_deny_and_the_refusal_says_why(site, bucket):
    tenant = "kms:EncryptionContext:tenant"
    headers = with_context({"tenant": "a", "aws:s3:arn": "arn:aws:s3:::another/key"})
    assert bucket.put(bucket.owner, "new", headers).status == 200
    for operator, key, value in (
        ("StringEquals", tenant, "a"),
        ("StringNotEquals", tenant, "a"),
        ("ForAnyValue:StringEquals", "kms:EncryptionContextKeys", "tenant"),
        ("StringLike", OBJECT_ARN, f"{bucket.arn}/*"),
    ):
        user = site.user_with(on(operator, key, value))
        responses = bucket.put(user, "new", headers), bucket.ask("GET /BUCKET/new", user)
        assert {response.status for response in responses} == {403}
        explained = site.explain("GetObject", f"{bucket.name}/new")
        assert not explained.is_allowed
        for text in (str(explained), *(response.body.decode() for response in responses)):
            assert (f"cannot evaluate its condition on {key}" in text) == (key != OBJECT_ARN)


def test_deny_of_data_keys_covers_forms_and_presigned_urls(site, bucket):
    site.user_with(deny(GENERATE))
    s3 = boto3.client(
        "s3",
        endpoint_url=f"http://{site.endpoint.host}:{site.endpoint.port}",
        aws_access_key_id=site.key.access_key,
        aws_secret_access_key=site.key.secret_key,
        region_name="us-east-1",
        config=Config(signature_version="s3v4"),
    )
    with closing(s3), urllib3.PoolManager() as http:

        def post(fields):
            form = s3.generate_presigned_post(
                bucket.name, "new", dict(fields), [fields] if fields else []
            )
            return http.request(
                "POST", form["url"], fields={**form["fields"], "file": ("f", "x")}
            ).status

        assert [post(fields) for fields in (KMS, SSE_S3, {})] == [403, 204, 204]
        bucket.set_default("aws:kms")
        assert post({}) == 403
        url = s3.generate_presigned_url("put_object", {"Bucket": bucket.name, "Key": "new"})
        assert GENERATE.lower().encode() in http.request("PUT", url, body=b"x").data


@pytest.mark.parametrize("action", [DECRYPT, GENERATE])
def test_upload_cannot_continue_under_a_deny(site, bucket, action):
    user = site.user_with(deny(action))
    upload = f"/BUCKET/big?uploadId={bucket.start_upload(KMS)}"
    part = f"PUT {upload}&partNumber=1"
    etag = bucket.ask(part).header("etag")
    document = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    completion = user.request(
        "POST",
        f"/{bucket.name}/big",
        query=[("uploadId", upload.partition("=")[2])],
        body=f"<CompleteMultipartUpload>{document}</CompleteMultipartUpload>".encode(),
    )
    assert completion.status == 403
    assert {bucket.ask(line, user).status for line in (part, f"{part} BUCKET/kept")} == {403}
    assert bucket.ask(f"GET {upload}", user).status == (403 if action == DECRYPT else 200)
    assert bucket.ask(f"DELETE {upload}", user).status == 204


class Case(NamedTuple):
    statement: dict
    is_denied: bool


def on(operator, key, value):
    return deny("kms:*", Condition={operator: {key: value}})


OTHER_KEY = "arn:aws:kms:eu-west-1:111122223333:key/1234abcd"
CASES = {
    "wildcard": Case(deny("kms:*"), True),
    "no resource": Case({"Effect": "Deny", "Action": "KMS:de*"}, True),
    "with an S3 action": Case(deny(["s3:PutObjectAcl", DECRYPT]), True),
    "another action": Case(deny(["kms:CreateKey", "kms:Encrypt"]), False),
    "an Allow": Case(allow(DECRYPT, OTHER_KEY), False),
    "all but S3": Case({"Effect": "Deny", "NotAction": "s3:*", "Resource": "*"}, True),
    "all but S3 and KMS": Case(
        {"Effect": "Deny", "NotAction": ["s3:*", "kms:*"], "Resource": "*"}, False
    ),
    "all but reads, in S3": Case(
        {"Effect": "Deny", "NotAction": "s3:Get*", "Resource": "arn:aws:s3:::*"}, False
    ),
    "all outside S3": Case(
        {"Effect": "Deny", "Action": "*", "NotResource": "arn:aws:s3:::*"}, True
    ),
    "this key": Case(deny(DECRYPT, "arn:aws:kms:us-east-1:111122223333:key/sos"), True),
    "MinIO's ARN": Case(deny(DECRYPT, "arn:aws:kms:::sos"), True),
    "an imported key": Case(deny(DECRYPT, OTHER_KEY), True),
    "all but this key": Case(
        {"Effect": "Deny", "Action": DECRYPT, "NotResource": "arn:aws:kms:*:*:key/sos"}, False
    ),
    "all but another key": Case(
        {"Effect": "Deny", "Action": DECRYPT, "NotResource": OTHER_KEY}, True
    ),
    "through S3": Case(on("StringEquals", "kms:ViaService", "s3.eu-west-1.amazonaws.com"), True),
    "not through S3": Case(on("StringNotLike", "kms:ViaService", "s3.*.amazonaws.com"), False),
    "direct calls": Case(on("Null", "kms:ViaService", True), False),
    "not through a service": Case(on("Bool", "aws:ViaAWSService", "false"), False),
    "this object": Case(on("StringLike", OBJECT_ARN, "arn:aws:s3:::*/kms"), True),
    "other objects": Case(on("StringLike", OBJECT_ARN, "arn:aws:s3:::*/hr/*"), False),
    "another user": Case(on("StringEquals", "aws:username", "nobody"), False),
    "an unknown key": Case(on("StringEquals", "aws:ResourceTag/team", "hr"), True),
    "an unknown operator": Case(on("BinaryEquals", "aws:username", "QQ=="), True),
    "no condition block": Case(deny(DECRYPT, Condition=[1]), True),
}


def test_statements_have_their_meaning_at_aws(site, bucket):
    for name, (statement, is_denied) in CASES.items():
        user = site.user_with(statement)
        assert bucket.ask("GET /BUCKET/kms", user).status == (403 if is_denied else 200), name
        assert bucket.ask("GET /BUCKET/aes", user).status == 200, name
        for action, resource in (
            ("GetObject", "BUCKET/kms"),
            ("GetObject", "BUCKET--t-s3alias/kms"),
            (DECRYPT, "BUCKET/kms"),
        ):
            resource = bucket.fill(resource)
            is_served = bucket.ask(f"GET /{resource}", user).status == 200
            assert site.explain(action, resource).is_allowed is is_served, (name, resource)


def test_minio_dialect_needs_a_named_kms_action(site, bucket):
    for statement, status in (
        (deny("kms:*"), 403),
        ({"Effect": "Deny", "NotAction": "s3:*", "Resource": "*"}, 200),
    ):
        document = json.dumps({"Dialect": "MinIO", "Statement": [EVERYTHING, statement]})
        site.ids.change(put=[replace(site.user, inline_policies=(("p", document),))])
        assert bucket.ask("GET /BUCKET/kms", site.ids.client(site.key)).status == status


def test_deny_holds_in_every_kind_of_policy(site, bucket):
    ids = site.ids
    document = json.dumps({"Statement": [EVERYTHING, deny(DECRYPT)]})
    site.user_with()
    role = ids.identity(IdentityKind.ROLE, EVERYTHING, deny(DECRYPT))
    group = ids.identity(IdentityKind.GROUP, deny(DECRYPT))

    def statuses(client):
        return [bucket.ask(f"GET /BUCKET/{key}", client).status for key in ("kms", "aes")]

    assert statuses(ids.session(site.key.access_key, policy=document)) == [403, 200]
    assert statuses(ids.session(kind=SessionKind.ROLE, role_id=role.unique_id)) == [403, 200]
    ids.change(put=[replace(site.user, groups=(group.unique_id,))])
    assert statuses(ids.client(site.key)) == [403, 200]


@pytest.mark.parametrize("is_minio", [False, True])
def test_anonymous_caller_needs_minio_mode(tmp_path, is_minio):
    kms_key = KmsKey(minio_compat=is_minio)
    with running(tmp_path, minio_compat=is_minio, kms_key=kms_key) as site:
        bucket = Secrets(site.endpoint)
        with bucket.owner, bucket.guest:
            bucket.allow("s3:GetObject", "s3:PutObject", Principal="*")
            status = 200 if is_minio else 403
            for method in ("GET", "HEAD"):
                assert [bucket.anonymous(method, key) for key in ("kms", "aes")] == [status, 200]
            with site.endpoint.store.view() as view:
                predictor = Predictor(view, RulesCache(), {})
                target = Target(bucket.name, "kms")
                assert predictor.is_public(target, kms_key) is is_minio
            assert [bucket.anonymous("PUT", "new", sse) for sse in (KMS, SSE_S3)] == [status, 200]
            bucket.set_default("aws:kms")
            assert bucket.anonymous("PUT", "new") == status
            assert bucket.ask("GET /BUCKET/kms", bucket.guest).status == 200


def test_copy_keeps_the_encryption_that_nothing_replaces(site, bucket):
    customer = key_headers(b"k" * 32)
    assert bucket.put(bucket.owner, "customer", customer).status == 200
    as_source = {name.replace("amz-", "amz-copy-source-"): text for name, text in customer.items()}
    assert bucket.copy_of("kms") == "aws:kms"
    assert bucket.copy_of("copy", {"x-amz-metadata-directive": "REPLACE"}) == "aws:kms"
    assert bucket.copy_of("kms", {"x-amz-checksum-algorithm": "SHA256"}) == "aws:kms"
    assert bucket.copy_of("aes") == "AES256"
    assert bucket.copy_of("customer", as_source) == "AES256"
    assert bucket.copy_of("kept") is None
    assert bucket.copy_of("kms", SSE_S3) == "AES256"
    assert bucket.ask("PUT /BUCKET/kms BUCKET/kms").code == "InvalidRequest"
    site.propose(SetDefaultEncryption(is_enabled=True))
    try:
        assert bucket.copy_of("kms") == "aws:kms"
    finally:
        site.propose(SetDefaultEncryption(is_enabled=False))
    bucket.set_default("AES256")
    assert bucket.copy_of("kms") == "AES256"


def test_part_copy_does_not_store_a_kms_object_in_clear(bucket):
    for headers, code in (({}, "InvalidRequest"), (KMS, None)):
        part = f"PUT /BUCKET/big?partNumber=1&uploadId={bucket.start_upload(headers)} BUCKET/kms"
        assert element(bucket.ask(part), "Code") == code
