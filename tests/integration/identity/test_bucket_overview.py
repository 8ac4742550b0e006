"""`sos bucket show` has every setting and who has access, and `sos key list` is true."""

import json
import re

import pytest

from sos.catalog.schema.buckets.bucket_aspects import ASPECTS
from tests.support.cluster import reported_rights
from tests.support.cluster.identity import credentials, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import run_json
from tests.support.cluster.reported_rights import GET, statement, who
from tests.support.console_client import ConsoleClient
from tests.support.s3.minio_admin import SECRET, root_of, status

as_user = reported_rights.as_user
node = reported_rights.node

# These aspects are contents or identities. Every other one is a setting.
NOT_SETTINGS = {
    "versions",
    "uploads",
    "object_acls",
    "object_locks",
    "object_encryption",
    "identities",
}


@pytest.fixture
def root(node):
    return ConsoleClient(node).sign_in()


def test_every_declared_setting_is_shown(sos, root, s3, name):
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket=name, Key="index.html")
    retention = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 3}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": retention}
    s3.put_object_lock_configuration(Bucket=name, ObjectLockConfiguration=lock)
    s3.put_bucket_tagging(Bucket=name, Tagging={"TagSet": [{"Key": "team", "Value": "web"}]})
    cors = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://a.example"]}
    s3.put_bucket_cors(Bucket=name, CORSConfiguration={"CORSRules": [cors]})
    s3.put_bucket_website(
        Bucket=name, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}}
    )
    sos(f"bucket expiry set {name} --prefix tmp/ --objects 9d --yes")
    sos(f"bucket public {name}")
    sos(f"snapshot create {name} v1")
    sos(f"bucket website {name} --snapshot v1")
    sos(f"snapshot schedule {name} --every 1d --keep 4")
    until(lambda: sos(f"bucket show {name} --json")["snapshots"] == 2, "the scheduled snapshot", 60)

    settings = root.admin("GET", "/buckets/settings", {"name": name}).json["settings"]
    shown = sos(f"bucket show {name}")

    assert {setting["name"] for setting in settings} == ASPECTS.keys() - NOT_SETTINGS
    for setting in settings:
        assert f"{setting['label']:12} {setting['lines'][0]}\n" in shown
    for text in (
        "pinned to the snapshot v1",
        "keys that start with 'tmp/', deletes objects after 9d",
        "for 3d in governance mode",
        "GET from https://a.example",
        "team=web",
        "every 1d, and keeps 4",
        "everyone: read\n",
    ):
        assert text in shown


def test_similar_users_are_told_apart(sos, s3, name):
    s3.create_bucket(Bucket=name)
    home = policy(statement(GET, name + "/${aws:username}/*"))
    sos(f"group create {name} --policy-file -", stdin=home)
    for user in ("ann", "bob"):
        sos(f"user create {user} --group {name} --no-key")
    for user in ("reader", "denied", "disabled"):
        sos(f"user create {user} --bucket {name} --access read")
    sos("user disable disabled")
    sos("user create elsewhere --bucket other --access write")
    denied = {"AWS": sos("user show denied --json")["User"]["Arn"]}
    deny = statement("s3:*", name, f"{name}/*", effect="Deny", Principal=denied)
    s3.put_bucket_policy(Bucket=name, Policy=policy(deny))
    key = sos(f"key create --bucket {name} --prefix a/ --access read --json")["access_key"]

    found = who(sos, name)

    assert (found["ann"], found["bob"]) == ("read in ann/*", "read in bob/*")
    assert (found["reader"], found[key]) == ("list, read", "list, read in a/*")
    assert not found.keys() & {"denied", "disabled", "elsewhere", "everyone"}


def test_access_spans_several_pages(sos, root, name):
    sos(f"bucket create {name}")
    users = [f"{name}-{number}" for number in range(250)]
    grant = {"Access": "read", "Buckets": [name]}
    for start in range(0, len(users), 50):
        actions = [
            {"action": action, "arguments": {"UserName": user, **arguments}}
            for user in users[start : start + 50]
            for action, arguments in (("CreateUser", {}), ("PutUserAccess", grant))
        ]
        assert root.admin("POST", "/iam", {"actions": actions}).status == 200
    assert who(sos, name).keys() >= set(users)
    assert "and 240 more (see --json): list, read\n" in sos(f"bucket show {name}")


def test_administrator_sees_only_what_they_may_know(sos, as_user, name):
    sos(f"bucket create {name}")
    sos(f"bucket expiry set {name} --prefix private/ --objects 9d --yes")
    deny = statement("s3:GetLifecycleConfiguration", name, effect="Deny")
    document = policy(statement("sos:AdminBuckets"), deny)
    pair = sos(f"user create {name} --policy-file - --json", stdin=document)
    shown = as_user(pair, f"bucket show {name}")
    assert "expiry       not shown" in shown
    assert "who may      not shown" in shown
    assert as_user(pair, f"bucket show {name} --json")["access"] is None
    assert who(sos, name)[name] == "administer buckets"


def test_key_list_is_true_beside_a_public_bucket(sos, name):
    sos(f"bucket create {name}-site")
    sos(f"bucket public {name}-site")
    sos("account create team")
    tenant = sos("key create --account team --json")
    limited = sos("user create limited --bucket abc --access read --json")
    revoked = sos("key create --expires 30d --json")
    sos(f"key delete {revoked['access_key']} --yes")

    listing = sos("key list")

    lines = {line.split()[0]: line for line in listing.splitlines()}
    assert "  everything in all buckets of account team [" in lines[tenant["access_key"]]
    assert lines[limited["access_key"]].endswith("  list, read in abc")
    assert lines[revoked["access_key"]].endswith("nothing: the key is revoked")
    assert listing.count(f"{name}-site") == 1
    for command in ("user list --prefix limited", "user show limited"):
        assert sos(command).count(f"{name}-site") == 1
    assert tenant["access_key"] not in who(sos, f"{name}-site")


def test_keys_name_their_creator_after_the_creator_has_left(sos, as_user, connect, name):
    leaver = sos(f"user create {name} --policy SOSAdministrator --json")
    first = sos("key create --expires 1d --json")["access_key"]
    commands = (
        "key create",
        f"key rotate {first}",
        f"user create {name}-b --policy SOSOwnKeysAccess",
    )
    pairs = [as_user(leaver, f"{command} --json") for command in commands]
    own = connect("iam", credentials(pairs[-1])).create_access_key()["AccessKey"]["AccessKeyId"]
    sos(f"user key disable {name}-b {pairs[-1]['access_key']}")
    sos(f"key limit {pairs[0]['access_key']} --access read")
    sos(f"user delete {name} --force --yes")

    creators = {row["access_key"]: row.get("creator") for row in sos("key list --json")}

    assert [creators[pair["access_key"]] for pair in pairs] == [f"user {name}"] * 3
    assert (creators[first], creators[own]) == ("root", f"user {name}-b")
    assert f"0d   user {name} " in sos("key list")


@pytest.mark.parametrize("command", ["key create", "user create ann"])
def test_first_key_of_a_new_cluster_names_its_creator(tmp_path, command):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        [new] = cluster.nodes
        key = run_json(new, *command.split())["access_key"]
        creators = {row["access_key"]: row.get("creator") for row in run_json(new, "key", "list")}
    assert creators[key] == "root"


def test_first_key_from_the_s3_port_names_its_creator(tmp_path):
    with Cluster(tmp_path, count=1, flags=["--s3-compat", "minio"]) as cluster:
        cluster.start()
        [new] = cluster.nodes
        key = "first-key"
        fields = {"accessKey": key, "secretKey": SECRET}
        assert status(root_of(new), "PUT add-service-account", fields) == 200
        creators = {row["access_key"]: row.get("creator") for row in run_json(new, "key", "list")}
    assert creators[key] == "root"


def test_writer_of_a_folder_is_listed_with_that_folder(sos, name):
    sos(f"bucket create {name}")
    sos(f"user create {name} --bucket {name} --access write --prefix ann/")
    for listing in (f"user list --prefix {name}", f"user show {name}"):
        assert f"  list, read, write, delete, read snapshots in {name}/ann/*\n" in sos(listing)


def test_deploy_level_is_listed(sos, name):
    sos(f"bucket create {name}")
    sos(f"user create {name} --bucket {name} --access deploy")
    words = "list, read, write, delete, take snapshots, deploy"
    assert f"  {words} in {name}\n" in sos(f"user list --prefix {name}")
    assert who(sos, name)[name] == words


@pytest.mark.parametrize("level", ["read", "write"])
def test_deployer_who_reads_the_past_is_marked(sos, name, level):
    sos(f"bucket create {name}")
    sos(f"group create {name} --bucket {name} --access {level}")
    sos(f"user create {name} --group {name}")
    words = "deploy (also deleted files)"
    assert words in sos(f"user add-access {name} --bucket {name} --access deploy")
    assert words in who(sos, name)[name]


def test_removal_names_public_access(sos, name):
    sos(f"bucket create {name}")
    sos(f"bucket public {name}")
    sos(f"user create {name} --bucket {name} --access read")
    report = sos(f"user remove-access {name} --bucket {name}")
    assert name in report.partition("Everyone may also read")[2]


@pytest.mark.parametrize(
    ("actions", "rights"),
    [
        (["s3:PutObject", "s3:DeleteObject"], {"write and delete"}),
        (["s3:GetObject", "s3:PutObject"], {"read what is public", "write"}),
    ],
)
def test_note_says_what_everyone_may_do(sos, root, name, actions, rights):
    sos(f"bucket create {name}")
    root.s3("DELETE", name, query="publicAccessBlock")
    grant = {"Principal": "*", "Action": actions, "Resource": f"arn:aws:s3:::{name}/*"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **grant}]})
    assert root.s3("PUT", name, query="policy", body=document).status == 204
    sentences = re.findall(r"Everyone may also ([a-z ]+) in: ([^.\n]+)", sos("key list"))
    assert {words for words, names in sentences if name in names.split(", ")} == rights
