"""Rights in listings, users with `--access`, own keys, and the policy that reads snapshots."""

import pytest

from tests.support.cluster import reported_rights
from tests.support.cluster.identity import credentials, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, run
from tests.support.cluster.reported_rights import GET, statement
from tests.support.console_client import ConsoleClient

as_user = reported_rights.as_user
node = reported_rights.node


def own(console, action, **arguments):
    return console.admin(
        "POST", "/iam/own", {"actions": [{"action": action, "arguments": arguments}]}
    )


def test_application_sees_its_bucket_and_cannot_destroy_history(sos, node, s3, connect, name):
    for bucket in (name, f"{name}-other"):
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    pair = sos(f"user create {name} --bucket {name} --access write --json")
    app, place = connect("s3", credentials(pair)), {"Bucket": name, "Key": "a"}
    version = app.put_object(**place, Body=b"old")["VersionId"]
    sos(f"snapshot create {name} kept")
    app.delete_object(**place)
    console = ConsoleClient(node).sign_in(**pair)
    assert [row["name"] for row in console.api("GET", "buckets").json["buckets"]] == [name]
    assert error_code(app.delete_object, **place, VersionId=version) == "AccessDenied"
    assert error_code(app.put_object, Bucket=f"{name}-other", Key="a") == "AccessDenied"
    for method, query in [
        ("DELETE", "sos-snapshots&name=kept"),
        ("PUT", "sos-history&keep-s=0"),
        ("DELETE", "lifecycle"),
    ]:
        assert console.s3(method, name, query=query).status == 403
    assert app.get_object(**place, VersionId=version)["Body"].read() == b"old"
    for listing in ("user list", "key list", f"user key list {name}", f"user show {name}"):
        assert f"  list, read, write, delete, read snapshots in {name}\n" in sos(listing)


def test_prefix_limits_a_user_and_set_access_replaces_it(sos, node, s3, connect, name):
    s3.create_bucket(Bucket=name)
    pair = sos(f"user create {name} --bucket {name} --prefix in/ --access write --json")
    app = connect("s3", credentials(pair))
    app.put_object(Bucket=name, Key="in/a")
    app.list_objects_v2(Bucket=name, Prefix="in/")
    assert error_code(app.list_objects_v2, Bucket=name) == "AccessDenied"
    assert error_code(app.put_object, Bucket=name, Key="out/in/a") == "AccessDenied"
    assert f"list, read, write, delete, read snapshots in {name}/in/*\n" in sos("user list")
    [row] = ConsoleClient(node).sign_in(**pair).api("GET", "buckets").json["buckets"]
    assert row["prefixes"] == ["in/"]
    assert run(node, "user", "set-access", name, "--access", "read").exit_code
    assert error_code(app.list_objects_v2, Bucket=name) == "AccessDenied"
    sos(f"user set-access {name} --access read --all-buckets")
    assert error_code(app.put_object, Bucket=name, Key="in/a") == "AccessDenied"
    assert app.list_buckets()["Buckets"]


def test_wildcard_reveals_no_bucket_names(sos, node, s3, name):
    s3.create_bucket(Bucket=name)
    document = policy(statement("s3:ListBucket", "t-*"))
    pair = sos(f"user create {name} --policy-file - --json", stdin=document)
    assert ConsoleClient(node).sign_in(**pair).api("GET", "buckets").json["buckets"] == []


@pytest.mark.parametrize(
    ("flags", "code"),
    [
        ("--bucket abc", 2),
        ("--access read --bucket *", 1),
        ("--access read --prefix a/", 1),
        ("--access read --bucket abc --prefix ''", 2),
    ],
)
def test_bad_access_flags_create_nothing(sos, name, flags, code):
    sos(f"user create {name} {flags}", code=code)
    assert sos(f"user list --prefix {name} --json") == []


OFFICE = {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}
SELF = "arn:aws:iam::*:user/${aws:username}"
SUMMARIES = {
    "read in logs-*": [statement(GET, "logs-*/*")],
    "read in home/NAME/*": [statement(GET, "home/${aws:username}/*")],
    "read (partly) in abc": [statement(GET, "abc/*.jpg")],
    "read (partly) in all buckets": [statement(GET, Condition=OFFICE)],
    "read (partly) in xyz": [statement(GET, "xyz/a/*"), statement(GET, "xyz/a/b/*", effect="Deny")],
    "nothing in abc; read in other buckets": [
        statement(GET),
        statement("s3:*", "abc/*", effect="Deny"),
    ],
    "configure (partly) in abc [can destroy history]": [
        statement("s3:PutLifecycleConfiguration", "abc")
    ],
    "administer identities (partly) [can destroy history]": [statement("iam:*")],
    "administer buckets [can destroy history]": [statement("sos:AdminBuckets")],
    "other operations in abc": [statement("s3:GetObjectVersion", "abc/*")],
    "unknown: too many buckets and resources; use `sos policy explain` [can destroy history]": [
        statement(GET, *(f"b-{number}/*" for number in range(250)))
    ],
    "nothing": [statement("iam:CreateAccessKey", Resource=SELF)],
}


@pytest.mark.parametrize("expected", SUMMARIES)
def test_listing_evaluates_the_policies_of_groups(sos, name, expected):
    sos(f"group create {name} --policy-file -", stdin=policy(*SUMMARIES[expected]))
    sos(f"user create {name} --group {name} --no-key")
    assert sos(f"user list --prefix {name}").endswith(f"  {expected}\n".replace("NAME", name))


def test_listing_applies_bucket_policies_key_limits_and_states(sos, s3, name):
    key = sos(f"user create {name} --policy read-only --json")["access_key"]
    arn = sos(f"user show {name} --json")["User"]["Arn"]
    s3.create_bucket(Bucket=name)
    grant = statement("s3:PutObject", f"{name}/*", Principal={"AWS": arn})
    s3.put_bucket_policy(Bucket=name, Policy=policy(grant))
    assert f"list, read, write in {name}; list, read in other buckets\n" in sos("key list")
    deny = statement("s3:*", name, f"{name}/*", effect="Deny", Principal={"AWS": arn})
    s3.put_bucket_policy(Bucket=name, Policy=policy(deny))
    assert f"nothing in {name}; list, read in other buckets\n" in sos("key list")
    s3.put_bucket_policy(Bucket=name, Policy=policy(grant))
    limited = sos(f"key limit {key} --access read --bucket {name} --prefix a/")
    assert limited == f"{key} may: list, read in {name}/a/*\n"
    sos(f"user disable {name}")
    assert "nothing: the user is disabled" in sos(f"user key list {name}")


def test_key_that_can_destroy_history_says_so(sos, name):
    assert "snapshots and history" in sos(f"key create --bucket {name}")
    assert "delete old versions;" in sos(f"key create --bucket {name} --access write")
    assert f"everything in {name} [can destroy history]" in sos("key list")
    assert f"delete versions in {name} [can destroy history]" in sos("key list")


def test_builtin_policy_reads_snapshots_and_cannot_delete_them(sos, node, s3, connect, name):
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="a", Body=b"old")
    alias = sos(f"snapshot create {name} kept --json")["alias"]
    pair = sos(f"user create {name} --policy SOSSnapshotReadAccess --json")
    reader, console = connect("s3", credentials(pair)), ConsoleClient(node).sign_in(**pair)
    assert reader.get_object(Bucket=alias, Key="a")["Body"].read() == b"old"
    assert console.s3("GET", name, query="sos-snapshots").status == 200
    assert console.s3("DELETE", name, query="sos-snapshots&name=kept").status == 403


def test_user_rotates_their_own_key(sos, as_user, connect, name):
    sos(f"account create {name}")
    old = sos(f"user create {name} --policy read-only --account {name} --json")
    advice = as_user(old, "user key create", code=1).split("`")[1]
    sos(advice.removeprefix("sos "))
    assert "destroy history" not in sos(f"user list --account {name}")
    new = as_user(old, "user key create --json")
    client = connect("s3", credentials(old))
    as_user(new, f"user key disable {old['access_key']}")
    assert error_code(client.list_buckets) == "InvalidAccessKeyId"
    as_user(new, f"user key enable {old['access_key']}")
    client.list_buckets()
    as_user(new, f"user key delete {old['access_key']}")
    as_user(new, "user key create --access write --bucket abc")
    rights = sorted(row["Rights"]["lines"] for row in as_user(new, "user key list --json"))
    assert rights == [["list, read in abc"], ["list, read in all buckets"]]


def test_limited_credentials_get_no_new_key(sos, as_user, connect, name):
    pair = sos(f"user create {name} --policy read-write --policy SOSOwnKeysAccess --json")
    session = connect("sts", credentials(pair)).get_session_token()["Credentials"]
    fields = {"access_key": "AccessKeyId", "secret_key": "SecretAccessKey", "token": "SessionToken"}
    limited = sos(f"user key create {name} --json")
    sos(f"key limit {limited['access_key']} --bucket abc")
    for each in (
        limited,
        {ours: session[theirs] for ours, theirs in fields.items()},
        sos(f"user key create {name} --expires 1d --json"),
        sos(f"user key create {name} --access read --json"),
        sos("key create --json"),
    ):
        assert "AccessDenied" in as_user(each, "user key create", code=1)
    assert "name a user" in sos("user key create", code=2)
    for action in ("iam:CreateAccessKey", "admin:CreateServiceAccount"):
        sos(f"user set-policy {name} deny -", stdin=policy(statement(action, effect="Deny")))
        assert action in as_user(pair, "user key create", code=1)


def test_own_keys_are_only_the_users_keys(sos, node, name):
    other = sos(f"user create {name}-other --json")["access_key"]
    pair = sos(f"user create {name} --policy SOSOwnKeysAccess --json")
    console = ConsoleClient(node).sign_in(**pair)
    assert own(console, "IssueAccessKey").status == 200
    assert own(console, "IssueAccessKey", UserName=f"{name}-other").status == 403
    assert own(console, "DeleteAccessKey", AccessKeyId=other).status == 404
    assert own(console, "PutUserAccess", UserName=name, Access="write").status == 403


def test_own_keys_are_off_with_the_iam_api(tmp_path):
    with Cluster(tmp_path, count=1, environment={"SOS_S3_IAM_API": "false"}) as cluster:
        cluster.start()
        [node] = cluster.nodes
        pair = ConsoleClient(node).sign_in().new_user("alice")
        reply = own(ConsoleClient(node).sign_in(**pair), "IssueAccessKey")
        assert "--s3-iam-api" in reply.json["error"]


def test_own_keys_need_no_policy_in_minio_mode(tmp_path):
    with Cluster(tmp_path, count=1, flags=["--s3-compat", "minio"]) as cluster:
        cluster.start()
        [node] = cluster.nodes
        pair = ConsoleClient(node).sign_in().new_user("alice")
        assert own(ConsoleClient(node).sign_in(**pair), "IssueAccessKey").status == 200


def test_expiry_of_a_key_never_reads_as_the_end_of_a_denial(sos, s3, name):
    sos(f"user create {name}")
    sos(f"user key create {name} --expires 1d")

    def expiring_row():
        rows = [row for row in sos("key list").splitlines() if f" {name} " in row]
        (row,) = (row for row in rows if " until " in row or "(expires " in row)
        return row

    assert " nothing (expires " in expiring_row()
    sos(f"user attach {name} read-only")
    assert " list, read in all buckets until " in expiring_row()
    s3.create_bucket(Bucket=name)
    arn = sos(f"user show {name} --json")["User"]["Arn"]
    deny = statement("s3:*", name, f"{name}/*", effect="Deny", Principal={"AWS": arn})
    s3.put_bucket_policy(Bucket=name, Policy=policy(deny))
    assert f" nothing in {name}; list, read in other buckets (expires " in expiring_row()
    sos(f"user disable {name}")
    assert " nothing: the user is disabled (expires " in expiring_row()
