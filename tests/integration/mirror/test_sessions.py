"""A failover names the sign-on groups, and the callers of roles, that the source has narrowed."""

import re
import shlex
from functools import partial

import pytest

from tests.support.cluster import mirror_rights
from tests.support.cluster.identity import allow, aws_client, create_role, policy, trust
from tests.support.cluster.mirror_commands import differences, follow, rows
from tests.support.cluster.mirror_rights import (
    BUCKET,
    NOTE,
    OPEN,
    READ,
    SECRET,
    account_arn,
    import_key,
    named,
    put_restricted_public_policy,
)
from tests.support.cluster.operator import error_code, succeed
from tests.support.console_client import ConsoleClient
from tests.support.oidc import console_sign_in as logins
from tests.support.oidc.console_sign_in import map_group, sign_on
from tests.support.oidc.issuer import AUDIENCE

sites = mirror_rights.sites

DRY_RUN = ("promote", BUCKET, "--dry-run", "--strict")
OBJECTS = f"arn:aws:s3:::{BUCKET}/*"


@pytest.fixture
def issuer(sites):
    with sign_on(*sites.source.nodes, *sites.target.nodes) as started:
        yield started


def person_may(node, issuer, *groups):
    """Sign in, and return which of a read and a write succeed."""
    client, answer = logins.start(ConsoleClient(node), issuer, policy=list(groups))
    if client.api("POST", "sso/finish", answer).status != 200:
        return set()
    person = logins.sign_in(ConsoleClient(node), issuer, policy=list(groups))
    replies = {
        "read": person.s3("GET", BUCKET, "key"),
        "write": person.s3("PUT", BUCKET, "new", body=b"x"),
    }
    return {verb for verb, reply in replies.items() if reply.status == 200}


def correct(node, message):
    for line in re.findall(r"Run `sos (.*?)`", message):
        succeed(node, *shlex.split(line))


def test_groups_that_the_source_unmapped_or_narrowed_are_more_open(sites, issuer):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    no_writes = policy(allow("s3:PutObject", OBJECTS, Effect="Deny"))
    for node in (source, target):
        iam = aws_client(node, "iam")
        iam.create_policy(PolicyName="no-writes", PolicyDocument=no_writes)
        iam.create_policy(PolicyName="by-name", PolicyDocument=policy(allow("s3:*", OBJECTS)))
        for group in ("left $(x)", "narrowed", "same"):
            map_group(node, issuer, group, "read-write")
    follow(sites, BUCKET)
    assert differences(sites, *DRY_RUN) == {}

    succeed(source, "issuer", "unmap", issuer.url, "--group", "left $(x)")
    map_group(source, issuer, "narrowed", "read-only")
    map_group(source, issuer, "guests", "no-writes")
    succeed(source, "policy", "delete", "by-name", "--yes")
    found = differences(sites, "verify", BUCKET, "--strict", exit_code=1)
    assert found.keys() == {OPEN}
    named = set(re.findall(r"The sign-on group (.*?) of 127", found[OPEN]))
    assert named == {"left $(x)", "narrowed", "guests", "by-name"}
    assert differences(sites, *DRY_RUN, exit_code=1) == found

    rows(sites, "promote", BUCKET, "--yes")
    claims = [["left $(x)"], ["narrowed"], ["same", "guests"], ["by-name"]]
    assert all(person_may(target, issuer, *claim) == {"read", "write"} for claim in claims)
    correct(target, found[OPEN])
    for claim, expected in zip(
        [*claims, ["same"]], ["", "read", "read", "", "read write"], strict=True
    ):
        for node in (source, target):
            assert person_may(node, issuer, *claim) == set(expected.split()), claim


def test_callers_whom_only_a_restricted_public_policy_admits_are_more_open(sites, issuer):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    elsewhere = policy(allow("s3:GetObject", "arn:aws:s3:::another/*"))
    for node in (source, target):
        aws_client(node, "iam").create_policy(PolicyName="elsewhere", PolicyDocument=elsewhere)
        map_group(node, issuer, "staff", "elsewhere")
        succeed(node, "user", "create", "guest", "--no-key")
        succeed(node, "account", "create", "team")
        succeed(node, "key", "create", "--account", "team")  # The policy does not admit this key.
    put_restricted_public_policy(sites.source_s3)
    follow(sites, BUCKET)
    assert differences(sites, *DRY_RUN) == {}

    succeed(source, "issuer", "unmap", issuer.url, "--group", "staff")
    succeed(source, "user", "disable", "guest")
    found = differences(sites, *DRY_RUN, exit_code=1)
    assert found.keys() == {OPEN}
    assert re.findall(r"The sign-on group (\S+) of \S+ can read here", found[OPEN]) == ["staff"]
    assert named(found[OPEN]) == {"guest"}

    rows(sites, "promote", BUCKET, "--yes")
    assert person_may(source, issuer, "staff") == set()
    assert person_may(target, issuer, "staff") == {"read"}
    correct(target, found[OPEN])
    assert person_may(target, issuer, "staff") == set()


def test_issuer_that_the_source_closed_is_more_open_and_this_sites_own_is_a_note(sites, issuer):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    succeed(source, "issuer", "enable-sign-in", issuer.url, "--policy-claim", "roles")
    follow(sites, BUCKET)
    assert "the source reads 'roles'" in differences(sites, "verify", BUCKET)[OPEN]
    succeed(source, "issuer", "disable-sign-in", issuer.url)
    assert "sign-on group read-write" in differences(sites, "verify", BUCKET)[OPEN]

    succeed(source, "issuer", "delete", issuer.url, "--yes")
    rows(sites, "delete", BUCKET, "--yes")  # A new mirror has never seen the issuer.
    sites.add(BUCKET, "--adopt")
    rows(sites, "wait", BUCKET)
    with sign_on(target) as own:
        found = differences(sites, "verify", BUCKET)
    assert f"{issuer.url} can" in found[OPEN]
    assert "the issuer was deleted" in found[OPEN]
    assert f"{own.url} can" in found[NOTE]
    assert f"{own.url} can" not in found[OPEN]


def test_callers_that_lost_a_role_at_the_source_are_more_open(sites, issuer):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    roles, providers = {}, {}

    def for_jobs(node, *subjects):
        claims = {f"{issuer.host}:aud": AUDIENCE, f"{issuer.host}:sub": subjects}
        federated = {"Federated": providers[node.data]}
        return trust(federated, "sts:AssumeRoleWithWebIdentity", Condition={"StringEquals": claims})

    for node in (source, target):
        iam = aws_client(node, "iam")
        (provider,) = iam.list_open_id_connect_providers()["OpenIDConnectProviderList"]
        providers[node.data] = provider["Arn"]
        account = {"AWS": provider["Arn"].partition(":oidc")[0] + ":root"}
        roles[node.data] = create_role(iam, "staff", trust(account), allow("s3:*", OBJECTS))
        create_role(iam, "jobs", for_jobs(node, "job", "old-job"), allow("s3:*", OBJECTS))
        for name in ("left", "rotated", "same"):
            iam.create_user(UserName=name)
            document = policy(allow("sts:AssumeRole", roles[node.data]))
            iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=document)
            import_key(node, f"KEYOF{name.upper()}", "user", "key", "create", name)
    follow(sites, BUCKET)
    assert differences(sites, *DRY_RUN) == {}

    iam = aws_client(source, "iam")
    iam.delete_user_policy(UserName="left", PolicyName="own")
    succeed(source, "user", "key", "delete", "rotated", "KEYOFROTATED", "--yes")
    iam.update_assume_role_policy(RoleName="jobs", PolicyDocument=for_jobs(source, "job"))
    found = differences(sites, *DRY_RUN, exit_code=1)[OPEN]
    assert re.findall(r"The role (\w+) .*? at the source: (.*?)\. Correct", found) == [
        ("jobs", f"tokens of {issuer.url}"),
        ("staff", "key KEYOFLEFT, key KEYOFROTATED, user left"),
    ]
    key = {"AccessKeyId": "KEYOFLEFT", "SecretAccessKey": SECRET}
    there, here = (
        partial(
            aws_client(node, "sts", key).assume_role,
            RoleArn=roles[node.data],
            RoleSessionName="test",
        )
        for node in (source, target)
    )
    assert error_code(there) == "AccessDenied"
    assert here()["Credentials"]


@pytest.mark.parametrize("through_role", [False, True])
def test_keys_are_judged_alike_with_a_grant_and_with_a_role(sites, through_role):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    create_key = ("user", "key", "create", "bob")
    for node in (source, target):
        iam = aws_client(node, "iam")
        iam.create_user(UserName="bob")
        if through_role:
            bob = trust({"AWS": f"{account_arn(node)}:user/bob"})
            create_role(iam, "reader", bob, allow("s3:GetObject", OBJECTS))
        else:
            succeed(node, "user", "set-access", "bob", *READ)
    import_key(target, "ONLYHEREKEY", *create_key)
    follow(sites, BUCKET)
    found = differences(sites, *DRY_RUN, exit_code=1)
    assert found.keys() == {NOTE}
    assert "key ONLYHEREKEY" in found[NOTE]

    import_key(source, "ONLYTHEREKEY", *create_key)
    found = differences(sites, *DRY_RUN, exit_code=1)
    assert "key ONLYTHEREKEY" in found["identities", "stricter"]
    import_key(target, "ONLYTHEREKEY", *create_key)
    assert differences(sites, *DRY_RUN, exit_code=1).keys() == {NOTE}

    import_key(source, "EXPIRINGKEY", *create_key, "--expires", "1d")
    import_key(target, "EXPIRINGKEY", *create_key)
    assert "key EXPIRINGKEY" in differences(sites, *DRY_RUN, exit_code=1)[OPEN]


def test_groups_that_do_not_fit_into_a_round_are_unknown(sites, issuer):
    (source,) = sites.source.nodes
    folders = [f"arn:aws:s3:::{BUCKET}/{number}{'x' * 900}/*" for number in range(6)]
    document = policy(allow("s3:GetObject", folders))
    aws_client(source, "iam").create_policy(PolicyName="long", PolicyDocument=document)
    for number in range(30):
        map_group(source, issuer, f"group-{number}", "long")
    follow(sites, BUCKET)
    found = differences(sites, "promote", BUCKET, "--dry-run")
    assert "too many sign-on groups" in found[NOTE]
    assert OPEN not in found  # A group that was left out is not taken for an unmapped one.
