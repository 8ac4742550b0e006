"""Who has the administrative actions, and who can give or take them."""

import asyncio

import msgspec
import pytest

from sos.base.names.admin_actions import Admin
from sos.iam.errors import InvalidInput
from sos.minio.admin.service import ROUTES as MINIO_ROUTES
from sos.s3.access.administration import admin_denials
from sos.s3.errors import AccessDenied
from tests.support.cluster.identity import allow, policy
from tests.unit.iam.directories import ARN, OPERATOR, READ, TRUST, step

BUILTIN = "arn:aws:iam::aws:policy/SOSAdministrator"
GRANT = policy(allow(Admin.BUCKETS))
DENY = policy({"Effect": "Deny", "Action": "*", "Resource": "*"})
ALICE, BOB = {"UserName": "alice"}, {"UserName": "bob"}


def actions(iam, actor):
    denials = admin_denials(iam.signed(actor.caller.access_key).caller, {})
    return {action for action, reason in denials.items() if not reason}


def new_key(iam, actor=OPERATOR, **user):
    return iam.signed(iam("CreateAccessKey", actor, **user)["AccessKey"]["AccessKeyId"])


def inline(document):
    return {"PolicyName": "p", "PolicyDocument": document}


def version(name, document):
    return {"PolicyArn": f"{ARN}policy/{name}", "PolicyDocument": document, "SetAsDefault": True}


@pytest.mark.parametrize(
    "statement",
    [
        *map(allow, ("*", "*:*", "sos:*", "*:Admin*", "*:AdminBuckets", "iam:*", "admin:*")),
        {"Effect": "Allow", "NotAction": "s3:GetObject", "Resource": "*"},
    ],
)
def test_no_wildcard_grants_an_action(iam, statement):
    assert actions(iam, iam.user("alice", statement)) == set()


def test_a_key_policy_narrows_an_administrator(iam):
    alice = iam.user("alice", allow(list(Admin)), PolicyDocument=GRANT)
    assert actions(iam, alice) == {Admin.BUCKETS}


@pytest.mark.parametrize("effect", ["Allow", "Deny"])
def test_an_action_cannot_be_limited_to_a_bucket(iam, effect):
    statement = {"Effect": effect, "Action": Admin.BUCKETS, "Resource": "arn:aws:s3:::photos"}
    assert iam.error("CreatePolicy", **inline(policy(statement))) == "MalformedPolicyDocument"
    iam("CreatePolicy", **inline(policy(statement | {"Resource": "*"})))


def test_a_stored_policy_keeps_the_name_of_the_built_in_one(iam):
    alice = iam.user("alice")
    iam("CreatePolicy", PolicyName="SOSAdministrator", PolicyDocument=READ)
    iam("AttachUserPolicy", **ALICE, PolicyArn="SOSAdministrator")
    assert actions(iam, alice) == set()
    iam("AttachUserPolicy", **iam.create("User", "bob"), PolicyArn=BUILTIN)
    assert actions(iam, new_key(iam, **BOB)) == set(Admin)


def test_an_import_cannot_name_the_built_in_policy(iam):
    user = ALICE | {"SecretAccessKey": "12345678", "Enabled": True}
    assert iam.error("ImportMinioUser", **user, Policies=["SOSAdministrator"]) == "NoSuchEntity"


@pytest.fixture
def manager(iam):
    """A user with every wildcard. Alice is in "admins", but a Deny of "staff" holds her back."""
    iam.create("User", "alice")
    iam.create("User", "bob")
    for name, document in (("admins", GRANT), ("staff", DENY), ("readers", READ)):
        iam("CreatePolicy", PolicyName=name, PolicyDocument=document)
        iam("AttachGroupPolicy", **iam.create("Group", name), PolicyArn=name)
        iam("AddUserToGroup", **ALICE, GroupName=name)
    iam("CreatePolicyVersion", **version("readers", GRANT) | {"SetAsDefault": False})
    iam("IssueAccessKey", **ALICE, AccessKeyId="alice-key")
    role = [
        step("CreateRole", RoleName="deploy", AssumeRolePolicyDocument=TRUST),
        step("AttachRolePolicy", RoleName="deploy", PolicyArn=BUILTIN),
    ]
    asyncio.run(iam.directory.run_all(OPERATOR, role))
    return iam.user("manager", allow(["*", "iam:*", "admin:*", "sos:*"]))


@pytest.mark.parametrize(
    ("action", "arguments"),
    [
        ("AttachUserPolicy", BOB | {"PolicyArn": BUILTIN}),
        ("PutUserPolicy", {"UserName": "manager"} | inline(GRANT)),
        ("AddUserToGroup", BOB | {"GroupName": "admins"}),
        ("CreatePolicyVersion", version("readers", GRANT)),
        ("SetDefaultPolicyVersion", {"PolicyArn": f"{ARN}policy/readers", "VersionId": "v2"}),
        ("CreatePolicy", {"PolicyName": "sosadministrator", "PolicyDocument": READ}),
        ("CreateAccessKey", ALICE),
        ("DeleteAccessKey", ALICE | {"AccessKeyId": "alice-key"}),
        ("TagUser", ALICE | {"Tags": [{"Key": "team", "Value": "ops"}]}),
        ("RemoveUserFromGroup", ALICE | {"GroupName": "staff"}),
        ("DetachGroupPolicy", {"GroupName": "staff", "PolicyArn": f"{ARN}policy/staff"}),
        ("CreatePolicyVersion", version("staff", READ)),
        ("CreatePolicyVersion", version("admins", READ)),
        ("PutGroupPolicy", {"GroupName": "readers"} | inline(DENY)),
        (
            "UpdateAssumeRolePolicy",
            {"RoleName": "deploy", "PolicyDocument": TRUST.replace("root", "user/bob")},
        ),
    ],
)
def test_only_an_administrator_changes_administrators(iam, manager, action, arguments):
    assert iam.error(action, manager, **arguments) == "AccessDenied"
    iam("DeleteAccessKey", manager, AccessKeyId=manager.caller.access_key)
    iam(action, iam.user("chief", allow(["iam:*", Admin.IDENTITIES])), **arguments)


@pytest.mark.parametrize(
    ("path", "field", "arguments"),
    [
        ("add-user", "accessKey", {"secretKey": "a new password"}),
        ("add-service-account", "targetUser", {}),
        ("set-user-status", "accessKey", {"status": "disabled"}),
    ],
)
def test_minio_calls_cannot_take_over_an_administrator(iam, manager, path, field, arguments):
    def call(user):
        route = MINIO_ROUTES["PUT", path]
        step = route.step(msgspec.convert({field: user, **arguments}, route.arguments))
        asyncio.run(iam.directory.run(manager, step))

    call("bob")
    with pytest.raises(AccessDenied, match="affects an administrator"):
        call("alice")


def test_a_deny_that_a_signed_in_administrator_may_have_is_protected(iam, manager):
    url = "https://issuer.example"
    iam("CreatePolicy", manager, PolicyName="office", PolicyDocument=DENY)
    iam("CreateOpenIDConnectProvider", Url=url)
    iam("EnableSignIn", OpenIDConnectProviderArn=url, ClientID="console")
    iam(
        "SetSignInPolicies",
        OpenIDConnectProviderArn=url,
        Group="ops",
        PolicyNames=["SOSAdministrator"],
    )
    assert iam.error("CreatePolicyVersion", manager, **version("office", READ)) == "AccessDenied"


def test_other_identities_need_no_administrator(iam, manager):
    iam("CreateAccessKey", manager, **BOB)
    iam("AddUserToGroup", manager, **BOB, GroupName="staff")
    iam("CreatePolicyVersion", manager, **version("readers", policy(allow("s3:*"))))


def test_one_action_does_not_lead_to_the_others(iam):
    alice = iam.user("alice", allow(["iam:*", Admin.BUCKETS]))
    iam("CreateAccessKey", alice)
    assert iam.error("AttachUserPolicy", alice, **ALICE, PolicyArn=BUILTIN) == "AccessDenied"


@pytest.mark.parametrize(
    ("action", "arguments"),
    [
        ("AttachUserPolicy", BOB | {"PolicyArn": BUILTIN}),
        ("PutUserPolicy", BOB | inline(GRANT)),
        ("AddUserToGroup", BOB | {"GroupName": "admins"}),
        ("AttachGroupPolicy", {"GroupName": "readers", "PolicyArn": BUILTIN}),
        ("CreatePolicyVersion", version("readers", GRANT)),
        ("SetDefaultPolicyVersion", {"PolicyArn": f"{ARN}policy/readers", "VersionId": "v2"}),
    ],
)
def test_a_promotion_does_not_reach_an_earlier_key(iam, manager, action, arguments):
    iam("AddUserToGroup", manager, **BOB, GroupName="readers")
    earlier = new_key(iam, manager, **BOB)
    with pytest.raises(InvalidInput, match=f"sos user key delete bob {earlier.caller.access_key}"):
        iam(action, **arguments)
    assert actions(iam, earlier) == set()
    iam("DeleteAccessKey", **BOB, AccessKeyId=earlier.caller.access_key)
    iam(action, **arguments)
    assert Admin.BUCKETS in actions(iam, new_key(iam, **BOB))


def test_a_promotion_notices_a_password_that_is_set_meanwhile(iam, manager):
    iam.overtaking.append(step("PutMinioUser", **BOB, SecretAccessKey="known to others"))
    assert iam.error("AttachUserPolicy", **BOB, PolicyArn=BUILTIN) == "InvalidInput"
    iam("PutMinioUser", **BOB, SecretAccessKey="a new password", Policies=["admins"])
    assert actions(iam, iam.signed("bob")) == {Admin.BUCKETS}


def test_neither_a_role_nor_an_issuer_can_be_prepared(iam, manager):
    assert (
        iam.error("CreateOpenIDConnectProvider", manager, Url="https://a.example") == "AccessDenied"
    )
    iam("CreateRole", manager, RoleName="ci", AssumeRolePolicyDocument=TRUST)
    assert iam.error("AttachRolePolicy", RoleName="ci", PolicyArn=BUILTIN) == "InvalidInput"
