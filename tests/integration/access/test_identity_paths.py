"""Identity and session policies decide on every path, and a change of them holds at once."""

import random
import time
from contextlib import closing
from copy import replace

import boto3
import pytest
import urllib3
from botocore.config import Config

from sos.base.timing.clock import SystemClock
from sos.catalog.schema.commands import CreateAccessKey, CreateBucket, RevokeAccessKey
from sos.catalog.schema.security.identities import IdentityKind, ProviderRecord, SignInSettings
from sos.s3.auth.session_token import TOKEN_CHARS_MAX, SessionKind, TokenTooLarge
from sos.s3.routing.registry import DECLARATIONS
from tests.support.cluster.identity import allow, policy
from tests.support.s3 import transactions as tx
from tests.support.s3.endpoint import ACCESS_KEY, serve
from tests.support.s3.identities import SEAL, Identities, with_statements
from tests.support.s3.raw_client import crc32_base64
from tests.support.s3.routes import BUCKET, FORMS, KEY, ROUTES, route_of
from tests.support.s3.routes import OBJECT_PATH as SECRET
from tests.support.waiting import wait_until

ARN = f"arn:aws:s3:::{BUCKET}"
EVERYTHING = allow("s3:*")
IN_FOLDER = allow("s3:*", f"{ARN}/in/*")
NOTHING = policy(allow("kms:Decrypt"))
ISSUER = ProviderRecord(
    unique_id="issuer", url="https://a.test", created_ms=1, sign_in=SignInSettings(client_id="c")
)


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        with endpoint.client() as root:
            assert root.request("PUT", f"/{BUCKET}").status == 200
            assert root.request("PUT", SECRET, body=b"secret").status == 200
            assert root.request("PUT", "/with-acls").status == 200
            query = [("ownershipControls", "")]
            assert root.request("DELETE", "/with-acls", query=query).status == 204
        yield endpoint


@pytest.fixture
def root(endpoint):
    with endpoint.client() as client:
        yield client


@pytest.fixture
def ids(endpoint):
    with closing(Identities(endpoint)) as identities:
        identities.change(put=[ISSUER])
        yield identities


# --- every operation ------------------------------------------------------------------------------


WITHOUT_RIGHTS = {
    "user": lambda ids: ids.user(),
    "narrowed key of the account": lambda ids: ids.client(ids.key(policy=NOTHING)),
    "narrowed session of the root key": lambda ids: ids.session(ACCESS_KEY, policy=NOTHING),
    "session with a deleted policy": lambda ids: ids.session(ACCESS_KEY, policy_ids=("gone",)),
    "wide session of a user": lambda ids: ids.session(
        ids.user().credentials.access_key, policy=policy(EVERYTHING)
    ),
    "role assumed by the root key": lambda ids: ids.session(
        ACCESS_KEY, SessionKind.ROLE, role_id=ids.identity(IdentityKind.ROLE).unique_id
    ),
    "sign-in": lambda ids: ids.session(kind=SessionKind.SIGN_IN, provider_id="issuer"),
}


@pytest.mark.parametrize("bucket", [BUCKET, "with-acls", "missing"])
@pytest.mark.parametrize("kind", WITHOUT_RIGHTS)
def test_caller_without_a_policy_can_do_nothing(endpoint, ids, kind, bucket):
    client = WITHOUT_RIGHTS[kind](ids)
    applied = endpoint.store.applied()
    for declaration in DECLARATIONS:
        route = route_of(declaration, bucket)
        if declaration.label == "PostObject":
            assert b"AccessDenied" in post_form(sdk(client), bucket, "scratch").data
            continue
        response = FORMS["header"](client, route, client.credentials)
        if bucket == "missing" and not declaration.actions and response.status == 404:
            continue  # The keys are authorized one by one, after the bucket is found.
        assert response.status == (200 if declaration.label == "DeleteObjects" else 403), route
        assert route.method == "HEAD" or b"<Code>AccessDenied<" in response.body, route
    assert endpoint.store.applied() == applied


def test_session_with_every_permission_gets_the_answers_of_the_owner(ids):
    client = ids.session(
        ids.user(
            allow(["s3:*", "sos:*", "sos:MirrorBucket", "sos:DeployWebsite"])
        ).credentials.access_key
    )
    for label in sorted({each.label for each in DECLARATIONS} - {"PostObject"}):
        route = ROUTES[label]
        response = FORMS["header"](client, route, client.credentials)
        assert (response.status, response.code) == (route.status, route.code), label


# --- requests with several permissions ------------------------------------------------------------
def test_each_key_of_a_request_is_authorized(ids, root):
    client = ids.session(ACCESS_KEY, policy=policy(IN_FOLDER))

    def copy(key, source):
        return client.request("PUT", f"/{BUCKET}/{key}", headers={"x-amz-copy-source": source})

    assert tx.transact(client, BUCKET, tx.put("in/a")).status == 200
    assert copy("in/b", f"/{BUCKET}/in/a").status == 200
    assert tx.rename(client, BUCKET, "in/c", "in/b").status == 200
    for response in (
        client.request("PUT", SECRET, body=b"x"),
        copy("in/b", SECRET),
        copy("in/b", "/missing/key"),
        copy("out", f"/{BUCKET}/in/a"),
        tx.rename(client, BUCKET, "in/d", KEY),
        tx.rename(client, BUCKET, "out", "in/a"),
        tx.transact(client, BUCKET, tx.put("in/a"), tx.delete(KEY)),
        tx.transact(client, BUCKET, tx.put("in/a"), conditions=[tx.absent(KEY)]),
    ):
        assert response.code == "AccessDenied"
    objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in ("in/a", KEY))
    body = f"<Delete>{objects}</Delete>".encode()
    headers = {"x-amz-checksum-crc32": crc32_base64(body)}
    query = [("delete", "")]
    result = client.request("POST", f"/{BUCKET}", query=query, headers=headers, body=body).xml()
    assert (result.findtext("Deleted/Key"), result.findtext("Error/Key")) == ("in/a", KEY)
    assert root.request("GET", SECRET).body == b"secret"


def test_reader_learns_only_what_its_policy_allows(ids, root):
    path = f"/{BUCKET}/tagged"
    root.request("PUT", path, headers={"x-amz-tagging": "a=b"})
    reader, lister = ids.user(allow("s3:GetObject")), ids.user(allow(["s3:Get*", "s3:List*"]))
    assert reader.request("GET", path).header("x-amz-tagging-count") is None
    assert lister.request("GET", path).header("x-amz-tagging-count") == "1"
    assert reader.request("GET", path, query=[("versionId", "null")]).status == 403
    assert reader.request("GET", f"{path}-not").code == "AccessDenied"
    assert lister.request("GET", f"{path}-not").code == "NoSuchKey"
    assert reader.request("GET", "/missing/key").code == "NoSuchBucket"


def test_conditions_hold_without_a_bucket_policy(ids, root):
    root.request("PUT", f"/{BUCKET}/open", headers={"x-amz-tagging": "open=yes"})
    client = ids.user(
        allow("s3:GetObject", Condition={"StringEquals": {"s3:ExistingObjectTag/open": "yes"}}),
        allow("s3:ListBucket", Condition={"StringLike": {"s3:prefix": "in/*"}}),
    )
    assert client.request("GET", f"/{BUCKET}/open").status == 200
    assert client.request("GET", SECRET).status == 403
    assert client.request("GET", f"/{BUCKET}", query=[("prefix", "in/")]).status == 200
    assert client.request("GET", f"/{BUCKET}").status == 403


@pytest.mark.parametrize(
    ("condition", "holds"),
    [
        ({"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}, True),
        ({"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}, False),
        ({"Bool": {"aws:SecureTransport": "false"}}, True),
        ({"DateGreaterThan": {"aws:CurrentTime": "2020-01-01T00:00:00Z"}}, True),
    ],
)
def test_conditions_on_the_connection_allow_and_deny_reads(ids, condition, holds):
    statement = allow("s3:GetObject", Condition=condition)
    allowed, denied = ids.user(statement), ids.user(EVERYTHING, statement | {"Effect": "Deny"})
    assert allowed.request("GET", SECRET).status == (200 if holds else 403)
    assert denied.request("GET", SECRET).status == (403 if holds else 200)


def test_listing_keys_come_only_from_parameters_that_the_operation_uses(ids):
    query = [("prefix", "in/"), ("delimiter", "/")]
    for key, value in query:
        client = ids.user(allow("s3:*", Condition={"StringEquals": {f"s3:{key}": value}}))
        assert client.request("GET", f"/{BUCKET}", query=query).status == 200
        for method, path in (("GET", SECRET), ("PUT", f"{SECRET}-2"), ("PUT", "/another")):
            assert client.request(method, path, query=query).status == 403


def test_sign_in_has_no_rights_once_one_of_its_policies_is_deleted(ids):
    for granted, status in ((("read-only",), 200), (("read-only", "gone"), 403)):
        client = ids.session(
            kind=SessionKind.SIGN_IN, provider_id="issuer", granted_policy_ids=granted
        )
        assert client.request("GET", SECRET).status == status


def test_bucket_policy_denies_what_an_identity_policy_allows(ids, root):
    client = ids.user(EVERYTHING)
    assert client.request("PUT", "/denying").status == 200
    assert client.request("PUT", "/denying/k").status == 200
    deny = allow("s3:GetObject", "arn:aws:s3:::denying/*", Effect="Deny", Principal="*")
    root.request("PUT", "/denying", query=[("policy", "")], body=policy(deny).encode())
    assert client.request("GET", "/denying/k").status == 403


def test_settings_of_a_new_bucket_need_their_own_permissions(ids):
    client = ids.user(allow("s3:CreateBucket", "arn:aws:s3:::mine-*"))
    locked = {"x-amz-bucket-object-lock-enabled": "true"}
    assert client.request("PUT", "/theirs").status == 403
    assert client.request("PUT", "/mine-1", headers=locked).status == 403
    assert client.request("PUT", "/mine-1").status == 200


def test_bucket_created_during_a_request_does_not_bypass_the_policy(endpoint, ids, monkeypatch):
    client, propose = ids.user(IN_FOLDER), endpoint.link.propose

    async def create_first(command):
        await propose(CreateBucket(access_key=ACCESS_KEY, bucket="late", created_ms=1))
        return await propose(command)

    monkeypatch.setattr(endpoint.link, "propose", create_first)
    assert client.request("DELETE", "/late").code == "AccessDenied"


def test_session_keeps_the_limits_of_a_standalone_key_and_ends_with_it(endpoint, ids):
    create = CreateAccessKey(access_key="READER", secret_key="s", created_ms=1, read_only=True)
    endpoint.start(endpoint.link.propose(create)).result(30)
    client = ids.session("READER", policy=policy(EVERYTHING))
    assert client.request("GET", SECRET).status == 200
    assert client.request("DELETE", SECRET).status == 403
    endpoint.start(endpoint.link.propose(RevokeAccessKey(access_key="READER"))).result(30)
    assert client.request("GET", SECRET).code == "InvalidToken"


# --- changes of access ----------------------------------------------------------------------------
class Grants:
    """A user whose rights come from a group, a role, and a client for each kind of credentials."""

    def __init__(self, ids):
        self.group = ids.identity(IdentityKind.GROUP, EVERYTHING)
        self.user = ids.identity(IdentityKind.USER, groups=(self.group.unique_id,))
        self.role = ids.identity(IdentityKind.ROLE, EVERYTHING)
        self.key = ids.key(user=self.user.unique_id)
        self.issuer, self.seal = ISSUER, SEAL
        parent, role_id = self.key.access_key, self.role.unique_id
        self.clients = {
            "key": ids.client(self.key),
            "session": ids.session(parent),
            "role": ids.session(parent, SessionKind.ROLE, role_id=role_id),
            "web": ids.session(
                kind=SessionKind.WEB_IDENTITY, role_id=role_id, provider_id="issuer"
            ),
            "sign-in": ids.session(
                kind=SessionKind.SIGN_IN, provider_id="issuer", granted_policy_ids=("read-write",)
            ),
        }


# The credentials, the record that changes, its new fields (None deletes it), and the error.
REVOCATIONS = [
    ("key", "key", None, "InvalidAccessKeyId"),
    ("key", "key", {"active": False}, "InvalidAccessKeyId"),
    ("key", "key", {"expires_ms": 1}, "InvalidAccessKeyId"),
    ("key", "key", {"policy": NOTHING}, "AccessDenied"),
    ("key", "user", {"enabled": False}, "InvalidAccessKeyId"),
    ("key", "user", {"groups": ()}, "AccessDenied"),
    ("key", "group", {"enabled": False}, "AccessDenied"),
    ("session", "group", {"inline_policies": ()}, "AccessDenied"),
    ("session", "key", {"secret_key": "another"}, "InvalidToken"),
    ("session", "key", {"policy": NOTHING}, "AccessDenied"),
    ("session", "user", None, "InvalidToken"),
    ("session", "seal", None, "InvalidToken"),
    ("role", "role", {"inline_policies": ()}, "AccessDenied"),
    ("role", "role", None, "InvalidToken"),
    ("role", "user", {"enabled": False}, "InvalidToken"),
    ("web", "role", {"enabled": False}, "InvalidToken"),
    ("web", "issuer", None, "InvalidToken"),
    ("sign-in", "issuer", {"sign_in": None}, "InvalidToken"),
]


def upload_around(endpoint, client, path, change):
    """Send a PUT that has passed every early check when ``change`` runs."""
    head, body = client.build("PUT", path, body=b"x" * 100_000)
    client.send(head + body[:10])
    wait_until(endpoint.waits_for_a_body)
    change()
    client.send(body[10:])
    return client.receive("PUT")


@pytest.mark.parametrize("during_upload", [False, True])
@pytest.mark.parametrize(("kind", "changed", "fields", "code"), REVOCATIONS, ids=str)
def test_revocation_holds_at_once(endpoint, ids, root, kind, changed, fields, code, during_upload):
    grants = Grants(ids)
    client, record = grants.clients[kind], getattr(grants, changed)
    assert client.request("GET", SECRET).status == 200

    def revoke():
        if fields is None:
            ids.change(delete=[record])
        else:
            ids.change(put=[replace(record, **fields)])

    if during_upload:
        assert upload_around(endpoint, client, SECRET, revoke).code == code
        assert root.request("GET", SECRET).body == b"secret"
    else:
        revoke()
    assert client.request("GET", SECRET).code == code


def test_upload_survives_a_change_that_still_allows_it(endpoint, ids):
    grants = Grants(ids)

    def narrow():
        ids.change(put=[with_statements(grants.group, IN_FOLDER)])

    client = grants.clients["session"]
    assert upload_around(endpoint, client, f"/{BUCKET}/in/large", narrow).status == 200


def test_only_the_current_secret_of_a_key_works(ids):
    key = ids.key()
    old = ids.client(key)
    assert old.request("GET", SECRET).status == 200
    ids.change(delete=[key])
    ids.change(put=[key])
    assert old.request("DELETE", f"/{BUCKET}/scratch").status == 204
    ids.change(put=[key := replace(key, secret_key="another")])
    assert old.request("DELETE", SECRET).status == 403
    assert ids.client(key).request("GET", SECRET).status == 200


def test_saved_result_is_for_renewed_credentials_but_not_for_others(ids):
    user = ids.identity(IdentityKind.USER, EVERYTHING)
    parent = ids.key(user=user.unique_id).access_key

    def commit(client):
        once = {"token": "commit-1", "conditions": [tx.absent("once")]}
        return tx.transact(client, BUCKET, tx.put("once"), **once).status

    first = ids.session(parent, name="first")
    assert commit(first) == commit(ids.session(parent, name="renewed")) == 200
    assert commit(ids.session(parent, policy=NOTHING)) == 403
    ids.change(put=[replace(user, enabled=False)])
    assert commit(first) == 400


def test_denied_retry_with_another_body_writes_nothing(ids, root):
    headers = {"amz-sdk-invocation-id": "call", "if-none-match": "*"}
    root.request("PUT", "/retried")
    assert root.request("PUT", "/retried/k", headers=headers, body=b"1").status == 200
    root.request("DELETE", "/retried/k")
    deny = allow("s3:PutObject", "arn:aws:s3:::retried/*", Effect="Deny", Principal="*")
    root.request("PUT", "/retried", query=[("policy", "")], body=policy(deny).encode())
    assert root.request("PUT", "/retried/k", headers=headers, body=b"2" * 200_000).status == 403
    assert root.request("GET", "/retried/k").status == 404


@pytest.mark.parametrize("cause", ["revocation", "expiry"])
def test_listener_ends_with_its_session(ids, root, monkeypatch, cause):
    role = ids.identity(IdentityKind.ROLE, EVERYTHING)
    client = ids.session(ACCESS_KEY, SessionKind.ROLE, life_s=300, role_id=role.unique_id)
    query = [("events", "s3:ObjectCreated:*"), ("ping", "1")]
    head, _ = client.build("GET", f"/{BUCKET}", query=query, headers={"connection": "close"})
    client.send(head)
    with client.connect().makefile("rb") as stream:
        assert b" 200 " in stream.readline()
        if cause == "revocation":
            ids.change(put=[with_statements(role)])
        else:
            monkeypatch.setattr(SystemClock, "wall_ms", lambda _: int(time.time() + 301) * 1000)
        assert root.request("PUT", f"/{BUCKET}/unseen").status == 200
        assert b"unseen" not in stream.read()


# --- tokens ---------------------------------------------------------------------------------------
def sdk(client, version="s3v4"):
    return boto3.client(
        "s3",
        endpoint_url=f"http://{client.authority}",
        aws_access_key_id=client.credentials.access_key,
        aws_secret_access_key=client.credentials.secret_key,
        aws_session_token=client.credentials.token or None,
        region_name="us-east-1",
        config=Config(signature_version=version),
    )


def post_form(s3, bucket, key):
    form = s3.generate_presigned_post(bucket, key)
    with urllib3.PoolManager() as http:
        return http.request("POST", form["url"], fields={**form["fields"], "file": ("f", b"form")})


def get_url(s3, key):
    url = s3.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": key})
    with urllib3.PoolManager() as http:
        return http.request("GET", url)


@pytest.mark.parametrize("version", ["s3v4", "s3"])
def test_token_works_in_headers_urls_and_forms(ids, version):
    s3 = sdk(ids.session(ACCESS_KEY, policy=policy(IN_FOLDER)), version)
    key = f"in/{version}"
    assert post_form(s3, BUCKET, key).status == 204
    assert get_url(s3, key).data == s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == b"form"
    assert post_form(s3, BUCKET, KEY).status == get_url(s3, KEY).status == 403
    expired = sdk(ids.session(ACCESS_KEY, life_s=-1), version)
    for response in (post_form(expired, BUCKET, key), get_url(expired, key)):
        assert response.status == 400
        assert b"ExpiredToken" in response.data


def test_bad_credentials_are_refused_without_quoting_the_token(ids, root):
    client = ids.session(ACCESS_KEY)
    assert client.request("GET", SECRET).status == 200
    good, token = client.credentials, client.credentials.token
    changed = token[:30] + ("B" if token[30] == "A" else "A") + token[31:]
    other = ids.session(ACCESS_KEY).credentials.token
    malformed = ("AQ", "é", token[:-4], f"{token}=", token + "A" * TOKEN_CHARS_MAX)
    for key, sent, code in (
        *((good, each, "InvalidToken") for each in (*malformed, changed, other)),
        (root.credentials, token, "InvalidToken"),
        (good, "", "InvalidAccessKeyId"),
        (good, "A" * 9000, "RequestHeaderSectionTooLarge"),
        (replace(good, secret_key="wrong"), token, "SignatureDoesNotMatch"),
    ):
        response = ids.client(key, sent).request("GET", SECRET)
        assert response.code == code, sent
        assert token[:20].encode() not in response.body


def test_largest_token_leaves_room_for_the_largest_metadata(ids):
    noise = random.Random(1).randbytes(4000).hex()
    with pytest.raises(TokenTooLarge):
        ids.session(ACCESS_KEY, subject=noise)
    client = ids.session(ACCESS_KEY, subject=noise[:4900])
    assert len(client.credentials.token) > 0.9 * TOKEN_CHARS_MAX
    sdk(client).put_object(Bucket=BUCKET, Key="scratch", Metadata={"a": "m" * 2000})
