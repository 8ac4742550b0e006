"""What the reports say about a bucket's access is what requests then get."""

import urllib.error
import urllib.request

import pytest

from sos.admin.stores.object_acls import QUICK_ROWS
from tests.support.cluster import reported_rights
from tests.support.cluster.identity import credentials, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, run
from tests.support.cluster.reported_rights import statement, who
from tests.support.console_client import ConsoleClient
from tests.support.rights.lists import public_in_note

node = reported_rights.node


def anonymous(node, path, method="GET", **headers):
    request = urllib.request.Request(
        f"http://127.0.0.1:{node.s3_port}/{path}", method=method, headers=headers
    )
    try:
        with urllib.request.urlopen(request) as reply:
            return reply.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


@pytest.fixture
def bucket(s3, name):
    """A bucket with ACLs and without a block."""
    s3.create_bucket(Bucket=name, ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket=name)
    s3.put_object(Bucket=name, Key="plain")
    return name


def exposure(sos, bucket):
    kind = sos(f"bucket show {bucket} --json")["exposure"]
    [line] = [line for line in sos("bucket list").splitlines() if line.startswith(bucket)]
    assert f"  {kind}  " in line
    assert (bucket in public_in_note(sos("key list"))) == (kind != "private")
    return kind


def test_object_with_a_public_acl_is_named(sos, s3, node, bucket):
    assert "access       private\n" in sos(f"bucket show {bucket}")
    s3.put_object(Bucket=bucket, Key="open", ACL="public-read")

    shown = sos(f"bucket show {bucket}")

    assert anonymous(node, f"{bucket}/open") == 200
    assert "public through the ACLs of single objects, such as 'open'" in shown
    assert "private" not in shown
    assert exposure(sos, bucket) == "public objects"
    assert not sos(f"bucket show {bucket} --json")["is_public"]
    assert who(sos, bucket)["everyone"] == "read (partly)"
    [row] = ConsoleClient(node).sign_in().api("GET", f"buckets?name={bucket}").json["buckets"]
    assert row["exposure"] == "public objects"

    assert sos(f"bucket private {bucket}") == f"{bucket} is private\n"
    assert (anonymous(node, f"{bucket}/open"), exposure(sos, bucket)) == (403, "private")


@pytest.mark.parametrize("interface", ["command", "console"])
def test_unfinished_upload_with_a_public_acl_counts(sos, s3, node, bucket, interface):
    target = {"Bucket": bucket, "Key": "late"}
    for _ in range(260 if interface == "command" else 0):  # The search pauses within this key.
        s3.create_multipart_upload(**target)
    target["UploadId"] = s3.create_multipart_upload(**target, ACL="public-read")["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**target, PartNumber=1, Body=b"a")["ETag"]}
    console = ConsoleClient(node).sign_in()

    assert exposure(sos, bucket) == "public objects"
    assert "or unfinished uploads, such as 'late'" in sos(f"bucket show {bucket}")
    [row] = console.api("GET", f"buckets?name={bucket}").json["buckets"]
    assert row["exposure"] == "public objects"

    if interface == "command":
        sos(f"bucket private {bucket}")
    else:
        assert console.api("POST", "public", {"bucket": bucket, "is_public": False}).status == 200
    s3.complete_multipart_upload(**target, MultipartUpload={"Parts": [part]})
    assert (anonymous(node, f"{bucket}/late"), exposure(sos, bucket)) == (403, "private")


def test_old_version_with_a_public_acl_counts(sos, s3, node, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(Bucket=bucket, Key="a", ACL="public-read")["VersionId"]
    for _ in range(260):  # The search pauses within the versions of this key.
        s3.delete_object(Bucket=bucket, Key="a")

    assert anonymous(node, f"{bucket}/a?versionId={version}") == 200
    assert exposure(sos, bucket) == "public objects"
    s3.delete_object(Bucket=bucket, Key="a", VersionId=version)
    assert exposure(sos, bucket) == "private"


def test_anonymous_upload_stays_readable_despite_the_block(sos, s3, node, bucket):
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read-write")
    assert anonymous(node, f"{bucket}/dropped", "PUT") == 200
    block = {"IgnorePublicAcls": True}
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)

    assert (anonymous(node, f"{bucket}/dropped"), exposure(sos, bucket)) == (200, "public objects")
    refusal = sos(f"bucket private {bucket}", code=1)
    assert f"{bucket} is still public through the ACLs of single objects" in refusal


def test_large_bucket_is_not_called_private_unexamined(sos, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for batch in range(QUICK_ROWS // 1000 + 1):
        markers = [{"Key": f"{batch}-{number}"} for number in range(1000)]
        s3.delete_objects(Bucket=bucket, Delete={"Objects": markers})
    s3.put_object(Bucket=bucket, Key="z", ACL="authenticated-read")

    [row] = [row for row in sos("bucket list --json") if row["name"] == bucket]

    assert row["exposure"] == "unchecked"
    assert bucket in sos("key list").partition("Not fully examined for public access: ")[2]
    assert sos(f"bucket show {bucket} --json")["exposure"] == "public objects"
    assert "everyone" not in who(sos, bucket)


@pytest.mark.parametrize(
    ("effect", "condition", "kind", "status"),
    [
        ("Allow", {"IpAddress": {"aws:SourceIp": "127.0.0.1/32"}}, "conditional", 200),
        ("Allow", {"StringEquals": {"aws:SourceVpce": "vpce-1"}}, "private", 403),
        ("Allow", {"StringEquals": {"aws:PrincipalAccount": "123456789012"}}, "private", 403),
        ("Deny", {"Bool": {"aws:SecureTransport": "true"}}, "public", 200),
        ("Deny", None, "private", 403),
    ],
)
def test_policy_is_reported_by_its_effect(sos, s3, node, bucket, effect, condition, kind, status):
    more = {"Condition": condition} if condition else {}
    row = statement("s3:GetObject", f"{bucket}/*", effect=effect, Principal="*", **more)
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(row))
    if effect == "Deny":
        sos(f"bucket public {bucket}")

    assert (exposure(sos, bucket), anonymous(node, f"{bucket}/plain")) == (kind, status)
    assert ("everyone" in who(sos, bucket)) == (status == 200)
    sos(f"bucket private {bucket}", code=int(kind == "conditional"))
    assert anonymous(node, f"{bucket}/plain") == (200 if kind == "conditional" else 403)


def test_public_prefix_that_no_key_can_have_is_private(sos, bucket):
    sos(f"bucket public {bucket} --prefix /in/")
    assert exposure(sos, bucket) == "public"
    sos(f"bucket drop-leading-slash enable {bucket}")
    assert exposure(sos, bucket) == "private"


def test_private_bucket_ignores_a_later_public_acl(sos, s3, node, bucket):
    sos(f"bucket private {bucket}")
    s3.put_object(Bucket=bucket, Key="later", ACL="public-read")
    assert anonymous(node, f"{bucket}/later") == 403


def test_settings_without_effect_say_so(sos, s3, bucket):
    site = {"IndexDocument": {"Suffix": "index.html"}}
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=site)
    sos(f"bucket expiry set {bucket} --prefix tmp/ --objects 9d --yes")
    sos(f"lifecycle pause {bucket}")
    sos(f"bucket public {bucket}")
    block = {"RestrictPublicBuckets": True}
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)

    shown = sos(f"bucket show {bucket}")

    for text in (
        "website      not served",
        "expiry       paused",
        "RestrictPublicBuckets suspends its Allows",
        "CORS         none\n",
        "access       private\n",
    ):
        assert text in shown


def test_minio_mode_shows_its_default_cors(tmp_path):
    with Cluster(tmp_path, count=1, flags=("--s3-compat", "minio")) as cluster:
        cluster.start()
        [minio] = cluster.nodes
        run(minio, "bucket", "create", "photos")
        preflight = {"Origin": "https://a.example", "Access-Control-Request-Method": "PUT"}

        shown = run(minio, "bucket", "show", "photos").stdout

        assert anonymous(minio, "photos/a", "OPTIONS", **preflight) == 200
        assert "CORS         every method from every origin" in shown
        assert "access       private\n" in shown
        assert run(minio, "bucket", "private", "photos").stdout == "photos is private\n"


def test_holders_who_can_give_themselves_access_are_listed(sos, s3, connect, name):
    s3.create_bucket(Bucket=name)
    sos(f"account create {name}")
    manager = policy(statement("iam:*"))
    pair = sos(f"user create manager-{name} --policy-file - --json", stdin=manager)
    sos(f"user create tenant --account {name} --policy-file -", stdin=manager)
    sos(f"user create colleague --account {name}")
    sos(f"user create own-{name} --policy SOSOwnKeysAccess")

    found = who(sos, name)

    assert found[f"manager-{name}"] == "administer identities (partly)"
    assert not found.keys() & {"tenant", "colleague", f"own-{name}"}
    client = connect("s3", credentials(pair))
    assert error_code(client.list_objects_v2, Bucket=name) == "AccessDenied"
    connect("iam", credentials(pair)).put_user_policy(
        UserName=f"manager-{name}", PolicyName="more", PolicyDocument=policy(statement("s3:*"))
    )
    client.list_objects_v2(Bucket=name)

    grantee = {"AWS": sos(f"user show colleague --account {name} --json")["User"]["Arn"]}
    grant = statement("s3:ListBucket", name, Principal=grantee)
    s3.put_bucket_policy(Bucket=name, Policy=policy(grant))
    assert who(sos, name)["tenant"] == "administer identities (partly)"


def test_account_that_an_object_acl_names_is_listed(sos, s3, connect, bucket):
    sos(f"account create {bucket}")
    pair = sos(f"key create --account {bucket} --json")
    tenant = connect("s3", credentials(pair))
    assert pair["access_key"] not in who(sos, bucket)

    s3.put_object(Bucket=bucket, Key="a", GrantRead=f"id={tenant.list_buckets()['Owner']['ID']}")

    tenant.get_object(Bucket=bucket, Key="a")
    assert who(sos, bucket)[pair["access_key"]] == "read (partly)"
    assert exposure(sos, bucket) == "private"


@pytest.mark.parametrize("position", ["key:AKIA", "a", "!!!!"])
def test_invalid_position_is_refused(node, bucket, position):
    root = ConsoleClient(node).sign_in()
    reply = root.admin("GET", "/buckets/access", {"name": bucket, "after": position})
    assert reply.status == 400
