"""A fork or a bucket restore stops if someone whom the source refuses could read the copy."""

import itertools

import pytest
from botocore.exceptions import ClientError

from sos.client import Client
from tests.support.cluster.identity import aws_client
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, run_json, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos
from tests.support.samples.policies import S3, allow, deny, document

EVERYTHING = allow("s3:*", "*")
OFFICE = {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}
NOT_OFFICE = {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}
SECRET = {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}
KEY = "hr/salaries.pem"
# With these statements, a user cannot read KEY in SRC, but can in COPY.
GAINING = {
    "bucket": [EVERYTHING, deny("s3:*", [f"{S3}SRC", f"{S3}SRC/*"])],
    "folder": [EVERYTHING, deny("s3:GetObject", f"{S3}SRC/hr/*")],
    "one key": [EVERYTHING, deny("s3:GetObject", f"{S3}SRC/{KEY}")],
    "ending in a folder": [
        allow("s3:GetObject", f"{S3}*/hr/*"),
        deny("s3:GetObject", f"{S3}SRC/*.pem"),
    ],
    "narrower Deny on the copy": [
        EVERYTHING,
        deny("s3:GetObject", [f"{S3}SRC/hr/*", f"{S3}COPY/hr/2026/*"]),
    ],
    "wildcard across the name": [EVERYTHING, deny("s3:GetObject", f"{S3}*SRC*.pem")],
    "address": [EVERYTHING, deny("s3:GetObject", f"{S3}SRC/*", Condition=NOT_OFFICE)],
    "NotResource": [{"Effect": "Allow", "Action": "s3:GetObject", "NotResource": f"{S3}SRC/*"}],
    "grant on the new name": [allow("s3:GetObject", f"{S3}COPY/*")],
    "conditional grant on the source": [
        allow("s3:GetObject", "*", Condition=OFFICE),
        allow("s3:GetObject", f"{S3}COPY/*"),
    ],
}
# With these, the user can read in COPY only what it can read in SRC.
HARMLESS = {
    "no Deny": [EVERYTHING],
    "Deny on both": [EVERYTHING, deny("s3:GetObject", [f"{S3}SRC/hr/*", f"{S3}COPY/hr/*"])],
    "Deny on deletes": [EVERYTHING, deny("s3:DeleteObject", f"{S3}SRC/*")],
    "no grant on the copy": [allow("s3:*", f"{S3}SRC/*"), deny("s3:GetObject", f"{S3}SRC/hr/*")],
    "one condition everywhere": [EVERYTHING, deny("s3:*", "*", Condition=NOT_OFFICE)],
    "conditional grant everywhere": [allow("s3:GetObject", "*", Condition=OFFICE)],
    "many rules for every bucket": [
        EVERYTHING,
        *(
            deny(
                "s3:*",
                f"{S3}*/{number}/*.{number}",
                Condition={"StringLike": {"aws:Referer": f"{number}"}},
            )
            for number in range(25)
        ),
    ],
    "unchanged tags": [EVERYTHING, deny("s3:GetObject", "*", Condition=SECRET)],
}


class Store:
    def __init__(self, node, backup):
        self.node, self.backup = node, backup
        self.s3, self.iam = s3_client(node), aws_client(node, "iam")
        self.iam.create_user(UserName="bob")
        key = self.iam.create_access_key(UserName="bob")["AccessKey"]
        self.bob = s3_client(node, key["AccessKeyId"], key["SecretAccessKey"])
        self.names = (f"copy-{number}" for number in itertools.count())

    def give_bob(self, statements, source="payroll"):
        """Return the name for the next copy."""
        copy = next(self.names)
        text = document(*statements).decode().replace("SRC", source).replace("COPY", copy)
        self.iam.put_user_policy(UserName="bob", PolicyName="own", PolicyDocument=text)
        return copy

    def restore(self, copy, *flags, source="payroll"):
        """Return the refusal, or ""."""
        words = ("--bucket", source, "--into", copy, *admin_of(self.node), *flags)
        done = sos("restore", self.backup, *words)
        assert done.returncode in (0, 2), done.stderr
        return done.stderr if done.returncode else ""

    def fork(self, copy, *flags, source="payroll"):
        snapshot = flags[flags.index("--snapshot") + 1] if "--snapshot" in flags else None
        accepts = "--allow-denied-readers" in flags
        try:
            snapshots = Client(self.s3).snapshots(source)
            snapshots.fork(copy, snapshot=snapshot, allow_denied_readers=accepts)
        except ClientError as error:
            assert error.response["Error"]["Code"] == "DeniedReaders"  # noqa: PT017
            return error.response["Error"]["Message"]
        return ""

    def lacks(self, bucket):
        return error_code(self.s3.head_bucket, Bucket=bucket) == "404"


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    directory = tmp_path_factory.mktemp("store")
    with Cluster(directory, count=1) as cluster:
        cluster.start()
        store = Store(cluster.nodes[0], directory / "backup")
        for bucket in ("payroll", "tagged", "guarded", "deleted"):
            store.s3.create_bucket(Bucket=bucket)
            store.s3.put_object(Bucket=bucket, Key=KEY, Body=b"secret")
        for bucket in ("payroll", "tagged"):
            Client(store.s3).snapshots(bucket).create("monday")
        store.give_bob(GAINING["bucket"], source="deleted")
        back_up(store.node, store.backup)
        yield store


@pytest.fixture(params=["fork", "restore"])
def copy_with(request, store):
    return getattr(store, request.param)


@pytest.mark.parametrize("case", GAINING)
def test_copy_stops_until_the_operator_accepts_a_denied_reader(store, copy_with, case):
    copy = store.give_bob(GAINING[case])
    assert error_code(store.bob.get_object, Bucket="payroll", Key=KEY) == "AccessDenied"

    refusal = copy_with(copy)

    assert "user bob" in refusal
    assert "allow-denied-readers" in refusal
    assert store.lacks(copy)
    assert copy_with(copy, "--allow-denied-readers") == ""
    assert store.bob.get_object(Bucket=copy, Key=KEY)["Body"].read() == b"secret"


@pytest.mark.parametrize("case", HARMLESS)
def test_copy_proceeds_if_nobody_gains_a_read(store, copy_with, case):
    copy = store.give_bob(HARMLESS[case])

    assert copy_with(copy) == ""

    assert store.s3.get_object(Bucket=copy, Key=KEY)["Body"].read() == b"secret"


def test_disabled_user_stops_the_copy(store, copy_with):
    copy = store.give_bob(GAINING["bucket"])
    run_json(store.node, "user", "disable", "bob")
    try:
        assert "user bob" in copy_with(copy)
    finally:
        run_json(store.node, "user", "enable", "bob")


def test_key_that_is_limited_to_the_new_name_stops_the_copy(store, copy_with):
    copy = store.give_bob([EVERYTHING])
    key = run_json(store.node, "key", "create", "--bucket", copy, "--access", "read")

    assert key["access_key"] in copy_with(copy)


def test_deny_on_history_stops_only_the_copy_of_a_snapshot(store, copy_with):
    copy = store.give_bob([EVERYTHING, deny("sos:ReadSnapshot", f"{S3}SRC")])

    assert "user bob" in copy_with(copy, "--snapshot", "monday")
    assert copy_with(copy) == ""


def test_deny_of_the_kms_key_for_the_source_alone_stops_the_copy(store, copy_with):
    def with_deny(*paths):
        arns = {"kms:EncryptionContext:aws:s3:arn": [S3 + path for path in paths]}
        return [EVERYTHING, deny("kms:Decrypt", "*", Condition={"StringLike": arns})]

    assert "user bob" in copy_with(store.give_bob(with_deny("SRC/hr/*")))
    assert copy_with(store.give_bob(with_deny("SRC/hr/*", "COPY/hr/*"))) == ""


def test_later_tag_is_not_lost_by_an_older_copy(store):
    copy = store.give_bob(HARMLESS["unchanged tags"])
    tags = {"TagSet": [{"Key": "class", "Value": "secret"}]}
    store.s3.put_object_tagging(Bucket="tagged", Key=KEY, Tagging=tags)

    assert "tags have changed" in store.restore(copy, source="tagged")
    assert "user bob" in store.fork(copy, "--snapshot", "monday", source="tagged")
    assert store.fork(copy, source="tagged") == ""
    assert error_code(store.bob.get_object, Bucket=copy, Key=KEY) == "AccessDenied"


def test_later_deny_of_the_bucket_policy_stops_a_fork_and_limits_a_restore(store):
    copy = store.give_bob([EVERYTHING])
    bob = {"AWS": store.iam.get_user(UserName="bob")["User"]["Arn"]}
    policy = document(deny("s3:GetObject", f"{S3}guarded/hr/*", Principal=bob))
    store.s3.put_bucket_policy(Bucket="guarded", Policy=policy.decode())

    assert "user bob" in store.fork(copy, source="guarded")
    assert store.restore(copy, source="guarded") == ""
    assert error_code(store.bob.get_object, Bucket=copy, Key=KEY) == "AccessDenied"


def test_deny_in_the_backup_counts_once_the_original_is_gone(store):
    copy = store.give_bob([EVERYTHING])
    store.s3.delete_object(Bucket="deleted", Key=KEY)
    store.s3.delete_bucket(Bucket="deleted")

    assert "user bob" in store.restore(copy, source="deleted")
    assert "user bob" in store.restore("deleted", source="deleted")


def test_restore_of_another_folder_ignores_the_deny(store):
    copy = store.give_bob([EVERYTHING, deny("s3:GetObject", f"{S3}SRC/finance/*")])

    assert store.restore(copy, "--prefix", "hr/") == ""


def test_restore_into_a_public_bucket_stops(store):
    copy = store.give_bob([EVERYTHING])
    store.s3.create_bucket(Bucket=copy)
    run_json(store.node, "bucket", "public", copy)

    assert "anonymous clients" in store.restore(copy)
    assert store.s3.list_objects_v2(Bucket=copy)["KeyCount"] == 0


def test_fork_command_names_its_flag(store):
    copy = store.give_bob(GAINING["folder"])
    words = ("bucket", "fork", "payroll", copy, *admin_of(store.node))

    done = sos(*words)

    assert (done.returncode, "--allow-denied-readers" in done.stderr) == (1, True), done.stderr
    assert sos(*words, "--allow-denied-readers").returncode == 0
