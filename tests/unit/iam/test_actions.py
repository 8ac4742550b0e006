"""The rules of the IAM actions."""

import botocore.session
import msgspec
import pytest

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.commands import RevokeAccessKey
from sos.iam.actions import ACTIONS
from sos.s3.errors import InvalidAccessKeyId
from tests.support.cluster.identity import allow, policy
from tests.support.samples.catalog import ROOT
from tests.unit.iam.directories import ARN, READ, step

KINDS = ["User", "Group", "Role"]


def test_parameters_are_those_of_aws():
    model = botocore.session.get_session().get_service_model("iam")
    refused, added = set(), set()
    for name, action in ACTIONS.items():
        assert action.is_operator_only == (name not in model.operation_names), name
        if action.is_operator_only:
            continue
        theirs = model.operation_model(name).input_shape
        ours = msgspec.structs.fields(action.arguments)
        assert {f.encode_name for f in ours if f.required} <= set(theirs.required_members), name
        refused |= set(theirs.members) - {field.encode_name for field in ours}
        added |= {field.encode_name for field in ours} - set(theirs.members)
    assert refused == {
        *("PermissionsBoundary", "ServiceName", "AllUsers", "ContextProvider"),
        *("IdentityCenterInstanceArn", "MaxSigninSessionDuration", "ResetMaxSigninSessionDuration"),
    }
    assert added == {"NamePrefix", "AllowHttp", "MatchPolicyNames"}


@pytest.mark.parametrize(
    "arguments",
    [
        *({"UserName": name} for name in ("", "a/b", "a*", "ann\n", "\u00e4", "a" * 65)),
        *({"UserName": "ann", "Path": path} for path in ("", "apps", "/apps", "/*/")),
        {"UserName": "ann", "Tags": [{"Key": "a", "Value": "b\nc"}]},
    ],
)
def test_malformed_arguments_are_refused(arguments):
    with pytest.raises(msgspec.ValidationError):
        step("CreateUser", **arguments)


@pytest.mark.parametrize("kind", KINDS)
def test_identity_is_deleted_only_without_policies(iam, kind):
    name = iam.create(kind, "one")
    iam(f"Put{kind}Policy", **name, PolicyName="own", PolicyDocument=READ)
    assert iam(f"Get{kind}Policy", **name, PolicyName="OWN")["PolicyDocument"] == READ
    assert iam.error(f"Delete{kind}", **name) == "DeleteConflict"
    iam(f"Delete{kind}Policy", **name, PolicyName="own")
    for _ in range(2):
        iam(f"Attach{kind}Policy", **name, PolicyArn="read-only")
    assert len(iam(f"ListAttached{kind}Policies", **name)["AttachedPolicies"]) == 1
    assert iam.error(f"Delete{kind}", **name) == "DeleteConflict"
    iam(f"Detach{kind}Policy", **name, PolicyArn="read-only")
    assert iam.error(f"Detach{kind}Policy", **name, PolicyArn="read-only") == "NoSuchEntity"
    iam(f"Delete{kind}", **name)
    assert iam.error(f"Get{kind}", **name) == "NoSuchEntity"


def test_names_are_unique_ignoring_case(iam):
    ann = iam.user("ann", allow("iam:GetUser"))
    iam.create("User", "bob")
    assert iam.error("CreateUser", UserName="ANN", Path="/other/") == "EntityAlreadyExists"
    assert iam.error("UpdateUser", UserName="ann", NewUserName="Bob") == "EntityAlreadyExists"
    iam("UpdateUser", UserName="ann", NewUserName="Anna", NewPath="/staff/")
    assert iam("GetUser", ann)["User"]["Arn"] == f"{ARN}user/staff/Anna"
    iam.create("User", "ann")


def test_purged_group_and_policy_grant_nothing_when_created_again(iam):
    ann = iam.user("ann")

    def create():
        iam("PutPolicy", PolicyName="list", PolicyDocument=policy(allow("iam:ListUsers")))
        iam("AttachGroupPolicy", **iam.create("Group", "staff"), PolicyArn="list")

    create()
    iam("AddUserToGroup", GroupName="staff", UserName="ann")
    assert iam("ListUsers", ann)["Users"]
    iam("SetGroupStatus", GroupName="staff", Enabled=False)
    assert iam.error("ListUsers", ann) == "AccessDenied"
    iam("AttachUserPolicy", UserName="ann", PolicyArn="list")
    assert iam.error("DeletePolicy", PolicyArn="list") == "DeleteConflict"
    iam("PurgeGroup", GroupName="staff")
    iam("PurgePolicy", PolicyArn="list")
    create()
    assert iam.error("ListUsers", ann) == "AccessDenied"
    assert iam.error("DeleteUser", UserName="ann") == "DeleteConflict"
    iam("DeleteAccessKey", UserName="ann", AccessKeyId=ann.caller.access_key)
    iam("DeleteUser", UserName="ann")


def test_pages_add_up_to_the_listing(iam):
    group = iam.create("Group", "staff")
    for name in ("a", "B", "b-2", "_c", "Z"):
        iam("AddUserToGroup", **group, **iam.create("User", name))
        iam("PutPolicy", PolicyName=name, PolicyDocument=READ)
        iam(
            "PutPolicy",
            PolicyName="a",
            PolicyDocument=policy(allow("s3:*", f"arn:aws:s3:::{name}")),
        )
        iam("AttachUserPolicy", UserName=name, PolicyArn="a")
        iam("PutGroupPolicy", **group, PolicyName=name, PolicyDocument=READ)
    for action, element, arguments, count in [
        ("ListUsers", "Users", {}, 5),
        ("ListUsers", "Users", {"NamePrefix": "b"}, 2),
        ("ListUsers", "Users", {"PathPrefix": "/none/"}, 0),
        ("GetGroup", "Users", group, 5),
        ("ListGroupPolicies", "PolicyNames", group, 5),
        ("ListPolicies", "Policies", {"NamePrefix": "a"}, 3),
        ("ListPolicies", "Policies", {"Scope": "Local"}, 5),
        ("ListPolicies", "Policies", {"OnlyAttached": True}, 1),
        ("ListPolicyVersions", "Versions", {"PolicyArn": "a"}, 5),
        ("ListEntitiesForPolicy", "PolicyUsers", {"PolicyArn": "a"}, 5),
    ]:
        pages = [iam(action, MaxItems=1, **arguments)]
        while pages[-1]["IsTruncated"]:
            pages.append(iam(action, MaxItems=1, Marker=pages[-1]["Marker"], **arguments))
        rows = [row for page in pages for row in page[element]]
        assert rows == iam(action, **arguments)[element], action
        assert len(rows) == count <= len(pages), action


def test_only_the_default_version_is_in_force(iam):
    ann, listing = iam.user("ann"), policy(allow("iam:ListUsers"))
    arn = {"PolicyArn": iam("CreatePolicy", PolicyName="p", PolicyDocument=READ)["Policy"]["Arn"]}
    for _ in range(4):
        iam("CreatePolicyVersion", **arn, PolicyDocument=listing)
    assert iam.error("CreatePolicyVersion", **arn, PolicyDocument=READ) == "LimitExceeded"
    assert iam.error("DeletePolicy", iam.signed(ROOT), **arn) == "DeleteConflict"
    iam("AttachUserPolicy", UserName="ann", **arn)
    assert iam.error("ListUsers", ann) == "AccessDenied"
    iam("SetDefaultPolicyVersion", **arn, VersionId="v2")
    assert iam("ListUsers", ann)["Users"]
    assert iam.error("DeletePolicyVersion", **arn, VersionId="v2") == "DeleteConflict"
    iam("DeletePolicyVersion", **arn, VersionId="v5")
    for _ in range(2):
        put = iam("PutPolicy", PolicyName="p", PolicyDocument=READ)
        assert put["Policy"]["DefaultVersionId"] == "v6"
    assert iam.error("ListUsers", ann) == "AccessDenied"


def test_built_in_policies_cannot_be_changed_or_shadowed(iam):
    named = {"PolicyName": "Read-Only", "PolicyDocument": READ}
    assert iam.error("CreatePolicy", **named) == "EntityAlreadyExists"
    assert iam.error("PutPolicy", **named) == "InvalidInput"
    assert iam.error("PurgePolicy", PolicyArn="read-only") == "InvalidInput"


@pytest.mark.parametrize(
    ("document", "code"),
    [
        ("{", "MalformedPolicyDocument"),
        (READ + " " * 30_000, "LimitExceeded"),
        (
            policy(allow("iam:*", Condition={"Null": {"iam:PermissionsBoundary": "false"}})),
            "MalformedPolicyDocument",
        ),
    ],
    ids=["syntax", "size", "unsupported"],
)
def test_invalid_document_is_refused_everywhere(iam, document, code):
    user = iam.create("User", "ann")
    iam("CreatePolicy", PolicyName="p", PolicyDocument=READ)
    for action, arguments in {
        "PutUserPolicy": {**user, "PolicyName": "p"},
        "CreatePolicy": {"PolicyName": "new"},
        "PutPolicy": {"PolicyName": "p"},
        "CreatePolicyVersion": {"PolicyArn": "p"},
        "IssueAccessKey": user,
        "UpdateAssumeRolePolicy": iam.create("Role", "job"),
    }.items():
        assert iam.error(action, PolicyDocument=document, **arguments) == code


def test_limits_of_a_user(iam):
    for n in range(21):
        iam.create("Group", f"g{n}")
        iam("CreatePolicy", PolicyName=f"p{n}", PolicyDocument=READ)
    user = iam.create("User", "ann")
    for action, limit, arguments in [
        ("AddUserToGroup", 20, lambda n: {"GroupName": f"g{n}"}),
        ("AttachUserPolicy", 20, lambda n: {"PolicyArn": f"p{n}"}),
        ("TagUser", 50, lambda n: {"Tags": [{"Key": f"{n}", "Value": ""}]}),
        ("CreateAccessKey", 100, lambda n: {}),
        (
            "PutUserPolicy",
            2,
            lambda n: {"PolicyName": f"{n}", "PolicyDocument": READ.ljust(20_000)},
        ),
    ]:
        for n in range(limit):
            iam(action, **user, **arguments(n))
        assert iam.error(action, **user, **arguments(limit)) == "LimitExceeded"


def test_operator_chooses_and_replaces_a_secret(iam):
    key = {"UserName": "ann", "AccessKeyId": "ann-key"}
    ann = iam.user("ann", allow("iam:*"), AccessKeyId="ann-key", SecretAccessKey="first secret")
    assert ann.caller.secret_key == "first secret"
    for taken in ("ann-key", ROOT):
        assert iam.error("IssueAccessKey", AccessKeyId=taken) == "EntityAlreadyExists"
    assert iam.error("EditAccessKey", **key, SecretAccessKey="root-secret") == "InvalidInput"
    assert iam.error("EditAccessKey", **key, Expiration="1970-01-01T00:00:00Z") == "InvalidInput"
    iam("EditAccessKey", **key, Expiration="2100-01-01T00:00:00Z", PolicyDocument=READ)
    assert iam.error("GetUser", ann) == "AccessDenied"
    iam("EditAccessKey", **key, Expiration=None, PolicyDocument="")
    iam("CreateGroup", ann, GroupName="staff")
    iam("EditAccessKey", **key, SecretAccessKey="second secret")
    assert iam.error("GetUser", ann) == "SignatureDoesNotMatch"
    iam("PurgeUser", UserName="ann")
    assert iam.error("GetUser", iam.user("ann", AccessKeyId="ann-key")) == "AccessDenied"


def test_inactive_key_can_return_and_a_revoked_one_cannot(iam):
    ann = iam.user("ann", allow("iam:GetUser"), AccessKeyId="ann-key")
    key = {"UserName": "ann", "AccessKeyId": "ann-key"}
    iam("UpdateAccessKey", **key, Status="Inactive")
    with pytest.raises(InvalidAccessKeyId):
        iam.signed("ann-key")
    iam("UpdateAccessKey", **key, Status="Active")
    assert iam("GetUser", ann)
    iam.apply(RevokeAccessKey(access_key="ann-key"))
    assert iam.error("UpdateAccessKey", **key, Status="Active") == "InvalidInput"


def test_provider_settings(iam):
    assert iam.error("CreateOpenIDConnectProvider", Url="http://id.example") == "InvalidInput"
    iam("CreateOpenIDConnectProvider", Url="https://id.example/", ClientIDList=["sos"])
    assert (
        iam.error("CreateOpenIDConnectProvider", Url="https://id.example") == "EntityAlreadyExists"
    )
    arn = {"OpenIDConnectProviderArn": f"{ARN}oidc-provider/id.example"}
    assert (
        iam.error("SetOpenIDConnectProviderCertificate", **arn, Certificate="x") == "InvalidInput"
    )
    iam("EnableSignIn", **arn, ClientID="console", ClientSecret="hidden")
    shown = iam("GetOpenIDConnectProvider", **arn)
    assert shown["SignIn"]["ClientID"] == "console"
    assert "hidden" not in str(shown)
    iam("DisableSignIn", **arn)
    assert "SignIn" not in iam("GetOpenIDConnectProvider", **arn)


def test_rotation_keeps_the_seals_that_sessions_may_use(iam):
    def rotate(**arguments):
        iam("RotateTokenSeal", **arguments)
        with iam.store.view() as view:
            return [seal.number for seal in IdentityReader(view).seals()]

    for _ in range(16):
        rotate()
    assert iam.error("RotateTokenSeal") == "LimitExceeded"
    iam.clock.advance(30 * 86400)
    assert rotate() == [16, 17]
    assert rotate(EndSessions=True) == [18]
