"""Sends the same policies and requests to real MinIO and to SOS, and compares the answers."""

import json
import os
import random
from fnmatch import fnmatchcase
from functools import partial
from typing import NamedTuple
from urllib.parse import quote

import pytest
from botocore.exceptions import ClientError

from sos.tools.movers.importer.minio.minio_policy import translate_policy
from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.operator import run
from tests.support.s3 import minio_admin
from tests.support.s3.imports import import_report, versioned_bucket
from tests.support.s3.minio import outcome, run_script
from tests.support.s3.minio_admin import ARN, SECRET, call, grant, new_user, send, signed_by, status
from tests.support.s3.source_proxy import source_proxy, with_headers

node, root = minio_admin.node, minio_admin.root

SEED = int(os.environ.get("SOS_POLICY_SEED", "1"))
ROUNDS = 40
ON_OBJECTS = (
    *("GetObject", "GetObject", "PutObject", "PutObject", "DeleteObject", "*", "*"),
    *("GetObjectVersion", "DeleteObjectVersion", "GetObjectTagging", "PutObjectTagging"),
)
CONDITIONS = (
    {"StringEquals": {"aws:Referer": ["", "https://own.example"]}},
    {"StringNotLike": {"aws:Referer": ["https://own.*"]}},
    {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
    {"Bool": {"aws:SecureTransport": "true"}},
    {"StringNotEquals": {"aws:groups": "staff"}},
    {"ForAnyValue:StringEquals": {"jwt:groups": "staff"}},
)
ON_VERSIONS = (
    {"StringEquals": {"s3:versionid": ""}},
    {"StringNotEquals": {"s3:versionid": ""}},
    {"Null": {"s3:versionid": "true"}},
)
# The action of each request in AWS's terms, its method and path, and its headers.
REQUESTS = {
    "get": ("GetObject", "GET /a/k", {}),
    "get elsewhere": ("GetObject", "GET /b/k", {"Referer": "https://own.example"}),
    "get missing": ("GetObject", "GET /a/none", {}),
    "head missing": ("GetObject", "HEAD /b/none", {}),
    "get version": ("GetObjectVersion", "GET /a/k?versionId={version}", {}),
    "get tags": ("GetObjectTagging", "GET /a/k?tagging=", {}),
    "put": ("PutObject", "PUT /b/new", {}),
    "put with tags": ("PutObject", "PUT /a/new", {"x-amz-tagging": "x=y"}),
    "copy": ("PutObject", "PUT /a/copy", {"x-amz-copy-source": "generated/a/k"}),
    "delete": ("DeleteObject", "DELETE /a/new", {}),
    "delete version": ("DeleteObjectVersion", "DELETE /a/gone?versionId={version}", {}),
    "list": ("ListBucket", "GET ?list-type=2&prefix=c", {}),
    "list versions": ("ListBucketVersions", "GET ?prefix=c&versions=", {}),
}


def statements(rng, **more):
    rows = []
    for effect in ("Allow", "Allow", *["Deny"] * rng.randrange(2)):
        names = rng.sample(ON_OBJECTS, 3 if effect == "Allow" else 1)
        paths = [rng.choice(["/*", "/*", "/a/*", "/?/k"])]
        conditions = CONDITIONS
        if rng.random() < 0.25:
            names, paths = [*names, "ListBucket"], [*paths, ""]
        elif rng.random() < 0.3:
            names, conditions = ["GetObject", "DeleteObject"], ON_VERSIONS
        actions = sorted({f"s3:{name}" for name in names})
        row = allow(actions, [f"{ARN}generated{path}" for path in paths], Effect=effect, **more)
        if conditions is ON_VERSIONS or rng.random() < 0.3:
            row["Condition"] = rng.choice(conditions)
        rows.append(row)
    return rows


class Case(NamedTuple):
    request: str
    is_signed: bool
    minio: int
    sos: int
    own: list  # The statements of the caller's policy.
    public: list  # Those of the bucket policy, unless an import has kept them from this caller.
    is_imported: bool
    is_open_to_anyone: bool
    may_list: bool

    @property
    def action(self):
        return REQUESTS[self.request][0]

    @property
    def other_form(self):
        plain, has_version, _ = self.action.partition("Version")
        return plain if has_version else f"{plain}Version"


def has(rows, effect, *actions):
    patterns = [each for row in rows if row["Effect"] == effect for each in row["Action"]]
    return any(fnmatchcase(f"s3:{name}", each) for each in patterns for name in actions)


def has_only(rows, effect, action, without):
    return any(has([row], effect, action) and not has([row], effect, without) for row in rows)


def has_null(case):
    is_covered = case.action in ("GetObject", "DeleteObject") or case.request == "copy"
    return is_covered and '"Null"' in json.dumps(case.own + case.public)


# The start of a row of the guide's table, and the differences that the row describes.
ONLY_SOS_ALLOWS = {
    "a policy allows only an action for versions": lambda c: (
        c.request == "delete version"
        and has_only(c.own + c.public, "Allow", c.action, c.other_form)
    ),
    "a user's policy does not cover a public bucket": lambda c: (
        c.is_signed and (c.is_open_to_anyone or c.request in ("copy", "put with tags")) and c.public
    ),
    "a bucket policy denies only `s3:GetObjectVersion`": lambda c: (
        not (c.is_signed or c.is_imported)
        and has_only(c.public, "Deny", "GetObjectVersion", c.action)
    ),
    "a missing key that the caller may list": lambda c: "missing" in c.request and c.may_list,
    "the operator `Null`": has_null,
}
ONLY_MINIO_ALLOWS = {
    "a bucket policy has a Deny": lambda c: (
        c.is_signed
        and (
            has(c.public, "Deny", c.action, *["GetObject"] * (c.request == "copy"))
            or ("Version" in c.action and has(c.public, "Deny", c.other_form))
        )
    ),
    "a bucket policy allows ": lambda c: (
        not c.is_signed and has_only(c.public, "Allow", c.other_form, c.action)
    ),
    "a bucket policy denies only `s3:DeleteObjectVersion`": lambda c: (
        c.request == "delete version" and has_only(c.public, "Deny", c.action, c.other_form)
    ),
    "a user's policy denies `s3:ListBucket`": lambda c: (
        c.request == "list versions" and has(c.own, "Deny", "ListBucket")
    ),
    "an anonymous copy": lambda c: not c.is_signed and c.request == "copy",
    "an anonymous upload with tags": lambda c: not c.is_signed and c.request == "put with tags",
    "a policy denies reading or setting tags": lambda c: (
        c.request in ("copy", "put with tags")
        and has(c.own + c.public, "Deny", "GetObjectTagging", "PutObjectTagging")
    ),
    "a missing key that the caller may list": lambda c: (
        "missing" in c.request
        and c.may_list
        and not c.is_signed
        and has(c.public, "Deny", "GetObject", "GetObjectVersion")
    ),
    "the operator `Null`": has_null,
}


def is_documented(case):
    guide = (REPOSITORY / "docs/guides/minio.md").read_text()
    reference = (REPOSITORY / "docs/reference/minio-server.md").read_text()
    table = guide.partition("# Access\n")[2].partition("\n#")[0]
    table += reference.partition("# Differences in access\n")[2].partition("\n#")[0]
    if 403 not in (case.minio, case.sos) or {case.minio, case.sos} - {200, 204, 403, 404}:
        return False
    rules = ONLY_MINIO_ALLOWS if case.sos == 403 else ONLY_SOS_ALLOWS
    return any(f"\n| {row}" in table and describes(case) for row, describes in rules.items())


class Side:
    """One server, with a user and a bucket."""

    def __init__(self, store):
        self.root, self.s3, self.user = store, store.client(), new_user(store)
        versioned_bucket(self.s3, "generated")
        self.s3.put_object(Bucket="generated", Key="b/k")
        self.version = self.s3.put_object(Bucket="generated", Key="a/k", Tagging="x=y")["VersionId"]

    def answers(self, own, bucket_policy):
        grant(self.root, self.user, *own)
        self.s3.put_bucket_policy(Bucket="generated", Policy=bucket_policy)
        ask = partial(send, self.user, "generated")
        return {
            (name, is_signed): ask(line.format(version=self.version), headers, is_signed=is_signed)
            for name, (_, line, headers) in REQUESTS.items()
            for is_signed in (True, False)
        }


def test_every_difference_is_in_the_guide(minio, root):
    rng, old, new = random.Random(SEED), Side(minio), Side(root)
    undocumented, agreed = [], set()
    for _ in range(ROUNDS):
        own = statements(rng)
        public = statements(rng, Principal={"AWS": ["*"]}) if rng.random() < 0.7 else []
        text = policy(*public)
        expected = old.answers(own, text)
        if is_imported := bool(public) and rng.random() < 0.5:
            text = translate_policy(
                text.encode(), "generated", is_anonymous_only=True
            ).policy.decode()
        is_limited = is_imported and any(r["Effect"] == "Deny" or "Condition" in r for r in public)
        found = new.answers(own, text)
        for (name, is_signed), answer in found.items():
            case = Case(
                request=name,
                is_signed=is_signed,
                minio=expected[name, is_signed],
                sos=answer,
                own=own if is_signed else [],
                public=[] if is_signed and is_limited else public,
                is_imported=is_imported,
                is_open_to_anyone=found[name, False] != 403,
                may_list=found["list", is_signed] == 200,
            )
            if case.minio == case.sos:
                agreed.add((name, answer == 403))
            elif not is_documented(case):
                undocumented.append(case)
    assert not undocumented, "\n".join(map(str, undocumented[:8]))
    assert len(agreed) == 2 * len(REQUESTS), "a request was never allowed, or never denied"


@pytest.fixture(params=["minio", "root"])
def server(request):
    return request.getfixturevalue(request.param)


def test_naming_a_version_does_not_avoid_a_public_deny(server):
    s3 = server.client()
    s3.create_bucket(Bucket="partly")
    for key in ("k", "private/k"):
        s3.put_object(Bucket="partly", Key=key)
    public = allow("s3:*", f"{ARN}partly/*", Principal="*")
    actions = ["s3:GetObject", "s3:DeleteObject"]
    deny = allow(actions, f"{ARN}partly/private/*", Principal="*", Effect="Deny", Sid="Private")
    s3.put_bucket_policy(Bucket="partly", Policy=policy(public, deny))
    stored = s3.get_bucket_policy(Bucket="partly")["Policy"]
    s3.put_bucket_policy(Bucket="partly", Policy=stored)

    again = s3.get_bucket_policy(Bucket="partly")["Policy"]
    assert len(json.loads(again)["Statement"]) == len(json.loads(stored)["Statement"])
    lines = ("GET /k", "GET /private/k", "DELETE /private/k")
    found = [send(server, "partly", f"{line}?versionId=null", is_signed=False) for line in lines]
    assert found == [200, 403, 403]


def test_reader_sees_a_missing_key_and_copies_tags(server):
    s3, user = server.client(), new_user(server)
    s3.create_bucket(Bucket="usual")
    s3.put_object(Bucket="usual", Key="a/k", Tagging="x=y")
    grant(server, user, allow(["s3:GetObject", "s3:PutObject"], f"{ARN}usual/a/*"))
    assert [send(user, "usual", f"HEAD /{each}/none") for each in "ab"] == [404, 403]
    assert send(user, "usual", "PUT /a/copy", {"x-amz-copy-source": "usual/a/k"}) == 200
    assert s3.get_object_tagging(Bucket="usual", Key="a/copy")["TagSet"]
    assert send(user, "usual", "GET /a/k?tagging=") == 403


@pytest.mark.parametrize("action", ["s3:GetObjectTagging", "s3:GetObjectVersionTagging", "s3:*"])
def test_copy_does_not_reveal_tags_to_the_caller(root, action):
    s3, user = root.client(), new_user(root)
    s3.create_bucket(Bucket=(bucket := f"hidden-{len(action)}"))
    s3.put_object(Bucket=bucket, Key="k", Tagging="x=y")
    own = allow(["s3:PutObject", action], f"{ARN}{bucket}/own/*")
    grant(root, user, allow("s3:GetObject"), own)
    copy = {"x-amz-copy-source": f"{bucket}/k"}
    assert send(user, bucket, "PUT /own/k", copy) == 403
    assert send(user, bucket, "PUT /own/k", copy | {"x-amz-tagging-directive": "REPLACE"}) == 200


def test_parts_without_effect_grant_nothing(server):
    s3, user = server.client(), new_user(server)
    s3.create_bucket(Bucket="parts")
    actions = ["s3:GetObject", "s3:HeadObject", "s3:ListAllMyBuckets"]
    public = allow(actions, [f"{ARN}parts", f"{ARN}parts/*"], Principal="*")
    named = public | {"Principal": {"AWS": [f"arn:aws:iam:::user/{user.access_key}", "nobody"]}}
    for private in (policy(), policy(named)):
        s3.put_bucket_policy(Bucket="parts", Policy=policy(public))
        assert outcome(s3.put_bucket_policy, Bucket="parts", Policy="{}") == "MalformedPolicy"
        assert send(user, "parts", "GET /k", is_signed=False) == 404
        s3.put_bucket_policy(Bucket="parts", Policy=private)
        assert (
            send(user, "parts", "GET /k") == send(user, "parts", "GET /k", is_signed=False) == 403
        )


def test_deny_stops_the_user_that_it_names(root):
    s3, user = root.client(), new_user(root)
    s3.create_bucket(Bucket="named")
    grant(root, user, allow("s3:*"))
    principal = {"AWS": f"arn:aws:iam:::user/{user.access_key}"}
    deny = allow("s3:GetObject", f"{ARN}named/*", Effect="Deny", Principal=principal)
    s3.put_bucket_policy(Bucket="named", Policy=policy(deny))
    misspelt = policy(deny | {"Action": "s3:GetObjekt"})
    assert outcome(s3.put_bucket_policy, Bucket="named", Policy=misspelt) == "MalformedPolicy"
    assert [send(each, "named", "GET /k") for each in (user, root)] == [403, 404]


def test_names_with_spaces_and_colons(server):
    user, name = signed_by(server, "app: 1 @home"), "Büro: Report Readers"
    who, what = quote(user.access_key), quote(name)
    for line, body in (
        (f"add-user?accessKey={who}", {"secretKey": SECRET, "status": "enabled"}),
        (f"add-canned-policy?name={what}", policy(allow("s3:*", f"{ARN}names*")).encode()),
        (
            "update-group-members",
            json.dumps({"group": name, "members": [user.access_key]}).encode(),
        ),
        (f"set-user-or-group-policy?isGroup=true&policyName={what}&userOrGroup={what}", b""),
    ):
        assert status(server, f"PUT {line}", body) == 200, line
    assert send(user, "names", "PUT /") == send(user, "names", "PUT /k") == 200
    assert send(user, "other", "PUT /") == 403
    assert status(server, f"DELETE remove-user?accessKey={who}") == 200
    assert send(user, "names", "PUT /k") == 403


def test_commands_manage_a_user_with_a_space(node, root):
    assert status(root, "PUT add-user?accessKey=my%20app", {"secretKey": SECRET}) == 200
    for words in (("user", "show"), ("key", "limit", "--access", "read"), ("key", "delete")):
        done = run(node, *words, "my app")
        assert done.exit_code == 0, done.output
    assert outcome(signed_by(root, "my app").client().list_buckets) == "InvalidAccessKeyId"


def test_refusals_describe_a_valid_name(node, root):
    text = policy(allow("s3:*")).encode()
    assert b"Expected a name without" in call(root, "PUT add-canned-policy?name=a%2Ab", text)[1]
    assert b"300 bytes" in call(root, f"PUT add-canned-policy?name={quote('名' * 101)}", text)[1]
    with pytest.raises(ClientError, match="UserName: Expected letters, digits"):
        aws_client(node, "iam").create_user(UserName="a b")


def test_sts_accepts_what_minio_ignores(node):
    sts = aws_client(node, "sts")
    for name in ("7", "user:1", "", "é\n" * 99):
        assert outcome(sts.assume_role, RoleSessionName=name, Policy="", SourceIdentity="x") == "ok"


def test_import_reports_whom_a_policy_now_affects(minio, node, root):
    s3, other_user = minio.client(), new_user(root)
    s3.create_bucket(Bucket="site")
    for key in ("k", "private/k"):
        s3.put_object(Bucket="site", Key=key)
    public = allow("s3:*", f"{ARN}site/*", Principal="*")
    deny = allow("s3:GetObject", f"{ARN}site/private/*", Principal="*", Effect="Deny")
    named = public | {"Principal": {"AWS": other_user.access_key}}
    s3.put_bucket_policy(Bucket="site", Policy=policy(public, deny, named))

    with source_proxy(minio, lambda sent: with_headers(sent.forward(), {"server": "nginx"})) as url:
        report = json.dumps(import_report(node, url, minio.variables, "site"))

    assert "site/private/* now stops every user and root" in report
    assert "apply only to anonymous callers. To extend them to users: sos import" in report
    assert (send(other_user, "site", "GET /k"), "more_open" in report) == (403, False)
    assert send(root, "site", "GET /private/k") == 403

    root.client().delete_bucket_policy(Bucket="site")
    for flag in ("--allow-namesakes", "--recheck", "--verify"):
        report = import_report(
            node, minio.endpoint, minio.variables, "site", "--minio-policies", flag
        )
        assert report["problems"] == report["protection_differences"] == []
    lines = ("GET /k", "GET /private/k", "GET /private/k?versionId=null")
    assert [send(root, "site", line) for line in lines] == [200, 200, 200]
    assert [send(root, "site", line, is_signed=False) for line in lines] == [200, 403, 403]
    assert [send(other_user, "site", line) for line in lines] == [403, 403, 403]


@pytest.mark.parametrize("actions", [["s3:GetObject"], ["s3:GetObject", "s3:GetObjectVersion"]])
def test_an_imported_policy_keeps_its_meaning_under_mc(minio, node, root, tmp_path, actions):
    s3, other_user, bucket = minio.client(), new_user(root), f"scripted-{len(actions)}"
    s3.create_bucket(Bucket=bucket)
    for key in ("k", "private/k"):
        s3.put_object(Bucket=bucket, Key=key)
    public = allow(actions, f"{ARN}{bucket}/*", Principal="*")
    deny = allow("s3:GetObject", f"{ARN}{bucket}/private/*", Principal="*", Effect="Deny")
    (tmp_path / "policy.json").write_text(policy(public, deny))
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(public, deny))
    import_report(node, minio.endpoint, minio.variables, bucket, "--minio-policies")

    def answers(store, command):
        alias = f"mc alias set s {store.endpoint} {store.access_key} {store.secret_key}"
        run_script(f"{alias}; mc anonymous {command} s/{bucket}", tmp_path, {})
        lines = ("GET /k", "GET /private/k", "GET /private/k?versionId=null")
        return [send(store, bucket, line, is_signed=way) for way in (False, True) for line in lines]

    for command in ("set none", "set-json policy.json", "set download", "set none"):
        # mc leaves s3:GetObjectVersion, with which only MinIO still serves the plain request.
        expected = [403 if command == "set none" else 200, *answers(minio, command)[1:]]
        assert answers(root, command) == expected, command
        assert send(other_user, bucket, "GET /private/k") == 403
    another = deny | {"Resource": f"{ARN}{bucket}/k"}
    root.client().put_bucket_policy(Bucket=bucket, Policy=policy(public, deny, another))
    assert send(root, bucket, "GET /k") == 403
