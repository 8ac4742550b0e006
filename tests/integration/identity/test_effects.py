"""A command warns exactly if its grant or removal lacks its effect, as real requests show."""

import os

import pytest

from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.identity import allow, credentials, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, http_status

VOID = "sos: warning: the grant has no effect: "
PARTIAL = "sos: warning: the grant has only a partial effect: "
SLASHES = "because the bucket drops leading slashes"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Accounts and public buckets change the lists of rights, so the node is not shared."""
    with Cluster(tmp_path_factory.mktemp("effects"), count=1) as cluster:
        with FORK_SERVERS.used():
            cluster.start()
        yield cluster.nodes[0]


@pytest.fixture
def bucket(s3, name):
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="in/a")
    return name


@pytest.fixture
def app(sos, connect, name):
    """The client of the user ``name``, who has no policy yet."""
    return connect("s3", credentials(sos(f"user create {name} --json")))


@pytest.fixture
def tenant(sos, connect, name):
    """The client of another account, which owns the bucket ``name``."""
    sos(f"account create {name}")
    client = connect("s3", credentials(sos(f"key create --account {name} --json")))
    client.create_bucket(Bucket=name)
    client.put_object(Bucket=name, Key="in/a")
    return client


def warnings(printed):
    return [line for line in printed.splitlines() if line.startswith("sos: warning: ")]


def can_read(client, bucket):
    try:
        return client.get_object(Bucket=bucket, Key="in/a")["Body"].read() == b""
    except client.exceptions.ClientError as error:
        if error.response["Error"]["Code"] != "AccessDenied":
            raise
        return False


def objects(bucket, pattern="*"):
    return f"arn:aws:s3:::{bucket}/{pattern}"


def deny(action, resource, **more):
    return allow(action, resource, **more) | {"Effect": "Deny"}


def test_changes_that_take_effect_get_no_warning(sos, app, bucket, name):
    for line, is_readable in {
        f"user add-access {name} --bucket {bucket} --access write": True,
        f"user set-access {name} --bucket {bucket} --prefix in/ --access read": True,
        f"user set-access {name} --bucket {bucket} --access read": True,
        f"user remove-access {name} --bucket {bucket}": False,
        f"group create {name} --bucket {bucket} --access read": False,
        f"group add-user {name} {name}": True,
        f"user key create {name} --bucket {bucket} --prefix in/ --access read": True,
        f"group remove-user {name} {name}": False,
        f"user attach {name} read-only": True,
        f"user detach {name} read-only": False,
        f"key create --bucket {bucket} --prefix in/": False,
        f"bucket public {bucket} --prefix in/": True,
        f"bucket private {bucket}": False,
    }.items():
        assert warnings(sos(line)) == [], line
        assert can_read(app, bucket) is is_readable, line


def test_grant_in_another_account_names_the_owner_until_a_policy_allows_it(sos, app, tenant, name):
    grant = f"--bucket {name} --access read"
    add = f"user add-access {name} {grant}"
    for line in (
        add,
        add,  # A repetition changes nothing, and the grant is still void.
        f"user create {name}-2 {grant}",
        f"group create {name} {grant}",
        f"key create {grant}",
    ):
        [warning] = warnings(sos(line))
        assert warning.startswith(VOID), line
        assert f"list, read in {name}, because the bucket belongs to the account {name}" in warning
        assert "no bucket policy" in warning
    assert not can_read(app, name)

    arn = sos(f"user show {name} --json")["User"]["Arn"]
    both = [f"arn:aws:s3:::{name}", objects(name)]
    shared = allow(["s3:GetObject", "s3:ListBucket"], both, Principal={"AWS": arn})
    tenant.put_bucket_policy(Bucket=name, Policy=policy(shared))
    assert warnings(sos(add)) == []
    assert can_read(app, name)
    sos(f"group add-user {name} {name}")  # The policy names a member, so the group's grant works.
    assert warnings(sos(f"group add-access {name} {grant}")) == []


def test_public_access_block_is_named(sos, app, tenant, name):
    sos(f"bucket public {name}")
    block = {"RestrictPublicBuckets": True}
    tenant.put_public_access_block(Bucket=name, PublicAccessBlockConfiguration=block)
    printed = sos(f"user add-access {name} --bucket {name} --access read")
    assert f"cannot read in {name}, because the bucket's public access block" in printed
    assert not can_read(app, name)


def test_deny_is_named_only_if_it_covers_every_request(sos, s3, app, bucket, name):
    insecure = {"Bool": {"aws:SecureTransport": "true"}}
    some = deny("s3:GetObject", objects(bucket), Principal="*", Condition=insecure)
    frozen = deny("s3:GetObject", objects(bucket, "in/*"), Principal="*", Sid="Frozen")
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(some, frozen))
    add = f"user add-access {name} --bucket {bucket} --access read"
    assert warnings(sos(add)) == []
    for line in (f"{add} --prefix in/", f"bucket public {bucket} --prefix in/"):
        [warning] = warnings(sos(line))
        assert f"cannot read in {bucket}/in/*, because statement 'Frozen'" in warning
    assert warnings(sos(f"user remove-access {name} --bucket {bucket}")) == []
    assert not can_read(app, bucket)


def test_grant_that_adds_some_rights_is_called_partial(sos, app, bucket, name):
    sos(f"user set-policy {name} frozen -", stdin=policy(deny("s3:PutObject", objects(bucket))))
    [warning] = warnings(sos(f"user add-access {name} --bucket {bucket} --access write"))
    assert warning.startswith(f"{PARTIAL}the user {name} cannot write in {bucket}, because")
    assert can_read(app, bucket)
    assert error_code(app.put_object, Bucket=bucket, Key="b") == "AccessDenied"


def test_disabled_user_and_group_are_named(sos, app, bucket, name):
    sos(f"group create {name} --bucket {bucket} --access read")
    sos(f"group disable {name}")
    assert f"because the group {name} is disabled" in sos(f"group add-user {name} {name}")
    assert not can_read(app, bucket)
    sos(f"user disable {name}")
    assert f"because the user {name} is disabled" in sos(f"user attach {name} read-only")
    assert error_code(app.list_objects_v2, Bucket=bucket) == "InvalidAccessKeyId"


def test_key_cannot_exceed_its_user(sos, connect, bucket, name):
    sos(f"user create {name} --bucket {bucket} --access read --no-key")
    printed = sos(f"user key create {name} --bucket {bucket} --access write")
    assert f"the key cannot write, delete in {bucket}, because no identity policy" in printed


def test_removal_names_everything_that_still_grants(sos, s3, app, bucket, name):
    sos(f"policy create {name} -", stdin=policy(allow("s3:GetObject", objects(bucket))))
    sos(f"group create {name} --policy {name}")
    sos(f"group add-user {name} {name}")
    sos(f"user attach {name} {name}")
    still = f"sos: warning: the user {name} can still read in {bucket}, through "
    assert warnings(sos(f"user detach {name} {name}")) == [f"{still}policy {name} of group {name}"]

    sos(f"user add-access {name} --bucket {bucket} --access read")
    sos(f"bucket public {bucket}")
    [warning] = warnings(sos(f"user remove-access {name} --bucket {bucket}"))
    assert warning.startswith(f"{still}policy {name} of group {name} and statement 'SosPublicRead'")
    sos(f"bucket private {bucket}")
    assert can_read(app, bucket)

    sos(f"user add-access {name} --bucket {bucket} --prefix in/ --access read")
    partly = f"the user {name} can still partly read in {bucket}, through inline policy"
    assert partly in sos(f"group detach {name} {name}")
    sos(f"group attach {name} {name}")
    assert partly in sos(f"group remove-user {name} {name}")
    assert can_read(app, bucket)


@pytest.mark.parametrize(
    "removal",
    ["group disable {}", "group delete {} --force --yes", "policy delete {} --force --yes"],
)
def test_end_of_a_group_or_policy_names_who_keeps_the_access(sos, app, bucket, name, removal):
    sos(f"policy create {name} -", stdin=policy(allow("s3:GetObject", objects(bucket))))
    sos(f"group create {name} --policy {name}")
    sos(f"group add-user {name} {name}")
    sos(f"user attach {name} read-only")
    [warning] = warnings(sos(removal.format(name)))
    assert warning.endswith(f"user {name} can still read in {bucket}, through policy read-only")
    assert can_read(app, bucket)


@pytest.mark.parametrize("holder", ["user", "group"])
def test_removal_names_the_role_that_the_user_can_assume(sos, connect, bucket, name, holder):
    key = credentials(sos(f"user create {name} --json"))
    sos(f"group create {name}")
    sos(f"group add-user {name} {name}")
    trust = {
        "Effect": "Allow",
        "Action": "sts:AssumeRole",
        "Principal": {"AWS": sos(f"user show {name} --json")["User"]["Arn"]},
        "Condition": {"StringEquals": {"sts:ExternalId": "known"}},
    }
    flags = f"--trust - --bucket {bucket} --access read --json"
    arn = sos(f"role create {name} {flags}", stdin=policy(trust))["Role"]["Arn"]

    def removal():
        sos(f"{holder} add-access {name} --bucket {bucket} --access write")
        return warnings(sos(f"{holder} remove-access {name} --bucket {bucket}"))

    assert removal() == [
        f"sos: warning: the user {name}, by assuming the role {name}, can still list, read in "
        f"{bucket}, through inline policy bucket-access of role {name}"
    ]
    request = {"RoleArn": arn, "RoleSessionName": "test", "ExternalId": "known"}
    sts = connect("sts", key)
    assert can_read(connect("s3", sts.assume_role(**request)["Credentials"]), bucket)
    sos(f"role disable {name}")
    assert removal() == []
    sos(f"role enable {name}")
    sos(f"user set-policy {name} no-roles -", stdin=policy(deny("sts:AssumeRole", "*")))
    assert removal() == []
    assert error_code(sts.assume_role, **request) == "AccessDenied"


def test_removal_names_the_acl_of_the_bucket(sos, s3, app, name):
    s3.create_bucket(Bucket=name, ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket=name)
    s3.put_bucket_acl(Bucket=name, ACL="authenticated-read")
    sos(f"user add-access {name} --bucket {name} --access read")
    [warning] = warnings(sos(f"user remove-access {name} --bucket {name}"))
    assert warning.endswith(f"can still list in {name}, through the bucket's ACL")
    app.list_objects_v2(Bucket=name)
    s3.delete_bucket(Bucket=name)  # Each removal in all buckets would name it.


def test_removal_in_all_buckets_names_the_bucket_policies_that_still_grant(sos, s3, app, name):
    grantee = {"AWS": sos(f"user show {name} --json")["User"]["Arn"]}
    for suffix, sid in {"a": "Shared", "b": "Shared", "c": "Other"}.items():
        bucket = f"{name}-{suffix}"
        s3.create_bucket(Bucket=bucket)
        s3.put_object(Bucket=bucket, Key="in/a")
        shared = allow("s3:GetObject", objects(bucket), Principal=grantee, Sid=sid)
        s3.put_bucket_policy(Bucket=bucket, Policy=policy(shared))
    sos(f"user attach {name} read-only")

    first, second = warnings(sos(f"user detach {name} read-only"))

    assert f"can still read in {name}-a, {name}-b, through statement 'Shared'" in first
    assert f"can still read in {name}-c, through statement 'Other'" in second
    assert can_read(app, f"{name}-b")

    sos(f"user set-policy {name} some -", stdin=policy(allow("s3:GetObject", objects("*-c"))))
    assert warnings(sos(f"user delete-policy {name} some")) == [second]


def test_removal_in_all_buckets_names_the_grants_on_single_buckets(sos, app, bucket, name):
    sos(f"group create {name} --bucket {bucket} --access write")
    sos(f"group create {name}-all --policy read-write")
    sos(f"group add-user {name} {name}")
    still = f"the user {name} can still list, read, write, delete in {bucket}, through inline"
    for grant, removal in {
        f"user attach {name} read-write": f"user detach {name} read-write",
        f"user set-access {name} --all-buckets --access write": (
            f"user remove-access {name} --bucket '*'"
        ),
        f"group add-user {name}-all {name}": f"group detach {name}-all read-write",
    }.items():
        sos(grant)
        [warning] = warnings(sos(removal))
        assert still in warning, removal
        assert can_read(app, bucket)


def test_narrowing_from_all_buckets_gets_no_warning(sos, app, bucket, name):
    for narrower in ("", "--prefix in/"):
        sos(f"user set-access {name} --all-buckets --access read")
        line = f"user set-access {name} --bucket {bucket} {narrower} --access read"
        assert warnings(sos(line)) == []


def test_one_prefix_is_removed(sos, app, bucket, name):
    sos(f"user add-access {name} --bucket {bucket} --prefix in/ --prefix out/ --access write")
    remove = f"user remove-access {name} --bucket {bucket} --prefix"
    assert "only on 'in/', 'out/'. Nothing was changed" in sos(f"{remove} in/x/", code=1)
    assert "is empty" in sos(f"{remove} ''", code=2)
    assert warnings(sos(f"{remove} out/")) == []
    assert error_code(app.put_object, Bucket=bucket, Key="out/a") == "AccessDenied"
    assert can_read(app, bucket)

    sos(f"user add-access {name} --bucket {bucket} --access read")
    assert f"can still list, read in {bucket}/in/*" in sos(f"{remove} in/")
    assert "only on the whole bucket" in sos(f"{remove} in/", code=1)


def test_mapping_of_a_sign_on_group_is_checked(sos, tenant, s3, name):
    url = f"https://{name}.example.com"
    sos(f"issuer create {url} --audience sos")
    sos(f"policy create {name} -", stdin=policy(allow("s3:GetObject", objects(name))))
    map_group = f"issuer map {url} --group staff --policy"
    assert "sign-in through the issuer is off" in sos(f"{map_group} read-only")
    sos(f"issuer enable-sign-in {url} --client-id sos")
    assert f"belongs to the account {name}" in sos(f"{map_group} {name}")
    assert warnings(sos(f"{map_group} read-only")) == []
    sos(f"issuer map {url} --everyone --policy read-only")
    printed = sos(f"issuer unmap {url} --group staff")
    assert "can still list, read in all buckets, through policy read-only" in printed
    sos(f"issuer delete {url} --yes")


@pytest.mark.parametrize("written", ["/in/", "s3://{}/in/", "https://s3.test/{}/in/", "in/*"])
def test_likely_meaning_of_a_prefix_is_given_wherever_it_is_granted(sos, bucket, name, written):
    prefix = f"--prefix {written.format(bucket)}"
    for line in (
        f"user create {name} --bucket {bucket} --access read",
        f"user add-access {name} --bucket {bucket} --access write",
        f"user key create {name} --bucket {bucket} --access read",
        f"key create --bucket {bucket}",
        f"bucket public {bucket}",
    ):
        [warning] = warnings(sos(f"{line} {prefix}"))
        assert warning.endswith("write a folder as in/"), line
    sos(f"bucket private {bucket}")


def test_grant_on_a_leading_slash_is_void_and_not_listed(sos, node, app, bucket, name):
    sos(f"bucket drop-leading-slash enable {bucket}")
    printed = sos(f"user add-access {name} --bucket {bucket} --prefix /in/ --access write")
    assert f"cannot list, read, write, delete in {bucket}//in/*, {SLASHES}" in printed
    assert error_code(app.put_object, Bucket=bucket, Key="/in/a") == "AccessDenied"
    assert f"other operations in {bucket}" in sos(f"user show {name} --json")["Rights"]["lines"]
    sos(f"user add-access {name} --bucket {bucket} --prefix in/ --access read")
    assert f"list, read in {bucket}/in/*" in sos(f"user show {name} --json")["Rights"]["lines"]
    assert "/in/" not in sos(f"bucket show {bucket}").replace(" in/", "")

    printed = sos(f"bucket public {bucket} --prefix /in/")
    assert SLASHES in printed
    assert "everyone can read" not in printed
    assert http_status(f"{node.endpoint}/{bucket}//in/a") == 403


def test_dropping_slashes_names_the_grants_that_it_voids(sos, app, bucket, name):
    on_slash = f"--bucket {bucket} --prefix /in/"
    sos(f"user add-access {name} {on_slash} --prefix in/ --access write")
    sos(f"group create {name} --bucket {bucket}-2 --prefix /other/ --access write")
    limited = sos(f"key create {on_slash} --json")["access_key"]
    narrowed = sos(f"user key create {name} {on_slash} --access read --json")["access_key"]
    sos(f"bucket public {bucket} --prefix /pub/")
    app.put_object(Bucket=bucket, Key="/in/b")
    app.delete_object(Bucket=bucket, Key="/in/b")

    named = warnings(sos(f"bucket drop-leading-slash enable {bucket}"))
    assert [line.partition("grant on ")[2].partition(" has no effect")[0] for line in named] == [
        "'/pub/' in `sos bucket public`",
        f"'/in/' in the policy bucket-access of the user {name}",
        f"'/in/' in the policy of the key {narrowed}",
        f"'/in/' in the limits of the key {limited}",
    ]
    assert len(warnings(sos(f"bucket drop-leading-slash disable {bucket} --yes"))) == len(named)
    sos(f"bucket private {bucket}")


def test_caller_learns_only_what_it_may(sos, s3, node, tenant, name, monkeypatch):
    def act_as(*statements):
        user = f"{name}-{len(users)}"
        users.append(user)
        with monkeypatch.context() as patch:
            patch.setenv("SOS_ROOT_SECRET_KEY", root_secret)
            line = f"user create {user} --policy SOSOwnKeysAccess --policy-file - --json"
            pair = sos(line, stdin=policy(*statements))
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", pair["access_key"])
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", pair["secret_key"])
        return user

    users, root_secret = [], os.environ["SOS_ROOT_SECRET_KEY"]
    own = f"{name}-own"
    sos(f"bucket create {own}")
    sos(f"user create {name} --bucket {own} --prefix /in/ --access read")
    sos(f"user create {name}-all --policy read-only")
    grantee = {"AWS": sos(f"user show {name}-all --json")["User"]["Arn"]}
    shared = allow("s3:GetObject", objects(own), Principal=grantee, Sid="Secret")
    s3.put_bucket_policy(Bucket=own, Policy=policy(shared))
    monkeypatch.delenv("SOS_ROOT_SECRET_KEY")

    user = act_as(allow("sos:AdminIdentities"))
    [warning] = warnings(sos(f"user add-access {user} --bucket {own}x --access read"))
    assert warning.endswith("does not exist yet")  # Without sos:AdminBuckets, no name is suggested.
    [warning] = warnings(sos(f"user detach {name}-all read-only"))
    assert warning.endswith("can still read in a certain bucket, through the bucket's policy")

    act_as(allow("s3:*"))
    [warning] = warnings(sos(f"user key create --bucket {name} --bucket {own}x --access read"))
    assert warning.endswith("because the bucket belongs to another account")
    [warning] = warnings(sos(f"bucket drop-leading-slash enable {own} --endpoint {node.endpoint}"))
    assert "were not checked" in warning
