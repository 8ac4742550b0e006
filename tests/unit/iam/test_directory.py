"""Who may run IAM actions, and how their changes commit."""

import asyncio
import json
from types import SimpleNamespace

import msgspec
import pytest

from sos.base.errors import OutcomeUnknown
from sos.catalog.schema.commands import CreateAccessKey, CreateAccount
from sos.iam.actions import ACTIONS
from sos.iam.actors import Operator
from sos.iam.errors import NoSuchEntity
from tests.support.cluster.identity import allow, policy
from tests.support.samples.catalog import ROOT
from tests.unit.iam.directories import ARN, OPERATOR, READ, step

SAMPLES = {
    "PolicyNames": [],
    "Access": "read",
    "Buckets": ["abc"],
    "Tags": [],
    "TagKeys": [],
    "ThumbprintList": [],
    "Status": "Active",
    "Enabled": True,
    "SecretAccessKey": "long-enough",
}
WRITES = {name for name, action in ACTIONS.items() if action.is_write}


def errors(iam, actor, actions):
    """Return the error codes of calling each action with its required arguments."""
    codes = set()
    for action in actions:
        fields = msgspec.structs.fields(ACTIONS[action].arguments)
        required = [field.encode_name for field in fields if field.required]
        codes.add(iam.error(action, actor, **{name: SAMPLES.get(name, "ann") for name in required}))
    return codes


def test_user_without_a_policy_can_call_nothing(iam):
    assert errors(iam, iam.user("ann"), ACTIONS) == {"AccessDenied"}


def test_only_the_root_key_can_call_without_a_user(iam):
    iam.apply(CreateAccessKey(access_key="standalone", secret_key="secret", created_ms=1))
    iam("IssueAccessKey", AccessKeyId="managed")
    for key in ("standalone", "managed"):
        assert errors(iam, iam.signed(key), ACTIONS) == {"AccessDenied"}
    assert iam("GetUser", iam.signed(ROOT))["User"]["Arn"] == f"{ARN}root"


def test_narrowed_key_can_read_and_cannot_change(iam):
    ann = iam.user("ann", allow("*"), PolicyDocument=policy(allow("iam:*")))
    assert iam("GetUser", ann)["User"]["UserName"] == "ann"
    assert errors(iam, ann, WRITES) == {"AccessDenied"}


def test_administrator_cannot_change_issuers_or_act_as_the_operator(iam):
    reserved = [name for name in WRITES if "OpenID" in name or ACTIONS[name].is_operator_only]
    assert errors(iam, iam.user("ann", allow("*")), reserved) == {"AccessDenied"}


def test_user_manages_only_its_own_keys(iam):
    ann = iam.user("ann", allow("iam:*AccessKey*", ARN + "user/${aws:username}"))
    bobs = iam.user("bob").caller.access_key
    assert iam("CreateAccessKey", ann)["AccessKey"]["UserName"] == "ann"
    assert iam.error("CreateAccessKey", ann, UserName="bob") == "AccessDenied"
    for key in (bobs, ROOT):
        assert iam.error("DeleteAccessKey", ann, AccessKeyId=key) == "NoSuchEntity"


def test_deny_holds_for_every_spelling_of_a_name(iam):
    iam("CreateUser", UserName="boss", Path="/staff/")
    full = "arn:aws:iam::aws:policy/AmazonS3FullAccess"
    ann = iam.user(
        "ann",
        allow("iam:*"),
        allow("iam:*", f"{ARN}user/staff/boss", Effect="Deny"),
        allow("iam:*", Effect="Deny", Condition={"ArnEquals": {"iam:PolicyARN": full}}),
    )
    assert iam.error("CreateAccessKey", ann, UserName="BOSS") == "AccessDenied"
    assert (
        iam.error("AttachUserPolicy", ann, UserName="ann", PolicyArn=full.lower()) == "AccessDenied"
    )
    iam("AttachUserPolicy", ann, UserName="ann", PolicyArn="arn:aws:iam::aws:policy/read-only")


def test_renaming_and_tagging_need_their_own_permissions(iam):
    ann = iam.user("ann", allow(["iam:CreateUser", "iam:UpdateUser"], f"{ARN}user/apps/*"))
    iam("CreateUser", ann, UserName="app", Path="/apps/")
    iam("UpdateUser", ann, UserName="app", NewUserName="web")
    assert iam.error("UpdateUser", ann, UserName="web", NewPath="/") == "AccessDenied"
    tags = [{"Key": "team", "Value": "admins"}]
    assert iam.error("CreateUser", ann, UserName="x", Path="/apps/", Tags=tags) == "AccessDenied"


def test_accounts_do_not_see_each_other(iam):
    iam.apply(CreateAccount(account="a" * 64, name="other", created_ms=1))
    other = iam.user("bob", allow("iam:*"), operator=Operator("a" * 64))
    iam("AttachUserPolicy", **iam.create("User", "ann"), PolicyArn="read-only")
    arn = iam("CreatePolicy", PolicyName="p", PolicyDocument=READ)["Policy"]["Arn"]
    iam("CreatePolicy", other, PolicyName="p", PolicyDocument=READ)
    assert [user["UserName"] for user in iam("ListUsers", other)["Users"]] == ["bob"]
    assert iam.error("GetPolicy", other, PolicyArn=arn) == "NoSuchEntity"
    assert iam("ListPolicies", other, OnlyAttached=True)["Policies"] == []
    iam("AttachUserPolicy", **iam.create("User", "amy"), PolicyArn="read-only")
    builtin = "arn:aws:iam::aws:policy/read-only"
    holders = iam("ListEntitiesForPolicy", other, PolicyArn=builtin, MaxItems=1)
    assert (holders["PolicyUsers"], holders.get("Marker")) == ([], None)


@pytest.mark.parametrize(
    ("revocation", "code"),
    [
        (step("DeleteUserPolicy", UserName="ann", PolicyName="p"), "AccessDenied"),
        (step("SetUserStatus", UserName="ann", Enabled=False), "InvalidAccessKeyId"),
        (step("PurgeUser", UserName="ann"), "InvalidAccessKeyId"),
    ],
)
def test_change_is_refused_if_a_revocation_commits_first(iam, revocation, code):
    ann = iam.user("ann", allow("iam:*"))
    iam.overtaking.append(revocation)
    assert iam.error("CreateUser", ann, UserName="late") == code
    assert iam.error("GetUser", UserName="late") == "NoSuchEntity"


def test_group_is_not_deleted_if_a_member_joins_first(iam):
    group = iam.create("Group", "staff")
    iam.overtaking.append(step("AddUserToGroup", **group, **iam.create("User", "ann")))
    assert iam.error("DeleteGroup", **group) == "DeleteConflict"


def test_concurrent_changes_of_one_user_all_take_effect(iam):
    ann = iam.user("ann", allow("iam:*"))
    steps = [
        step("TagUser", UserName="ann", Tags=[{"Key": f"{n}", "Value": ""}]) for n in range(20)
    ]

    async def run_together():
        await asyncio.gather(*(iam.directory.run(ann, each) for each in steps))

    asyncio.run(run_together())
    assert len(iam("ListUserTags", UserName="ann")["Tags"]) == 20


def test_several_steps_commit_together_or_not_at_all(iam):
    steps = [
        step("CreateUser", UserName="ann"),
        step("CreateAccessKey", UserName="ann"),
        step("AttachUserPolicy", UserName="ann", PolicyArn="own"),
    ]
    with pytest.raises(NoSuchEntity):
        asyncio.run(iam.directory.run_all(OPERATOR, steps))
    assert iam("ListUsers")["Users"] == []
    steps.insert(0, step("PutPolicy", PolicyName="own", PolicyDocument=READ))
    asyncio.run(iam.directory.run_all(OPERATOR, steps))
    ann = iam("DescribeUser", UserName="ann")
    assert len(ann["AccessKeys"]) == len(ann["AttachedPolicies"]) == 1


def test_audit_log_has_each_outcome_and_no_secret(iam, monkeypatch):
    ann = iam.user("ann", allow("iam:CreateAccessKey"))
    iam("CreateOpenIDConnectProvider", Url="https://id.example")
    lines = []
    recorder = SimpleNamespace(info=lambda _, **line: lines.append(line))
    monkeypatch.setattr("sos.iam.directory.log", recorder)
    key = iam("CreateAccessKey", ann)["AccessKey"]
    iam("IssueAccessKey", UserName="ann", SecretAccessKey="hidden-1")
    iam("EnableSignIn", OpenIDConnectProviderArn="id.example", ClientID="c", ClientSecret="hidden")
    iam.error("DeleteAccessKey", ann, UserName="ann", AccessKeyId="hidden-2")
    iam("ListUsers")

    async def time_out(command):
        raise OutcomeUnknown

    monkeypatch.setattr(iam, "propose", time_out)
    with pytest.raises(OutcomeUnknown):
        iam("PurgeUser", UserName="ann")
    assert [line["outcome"] for line in lines] == [*["done"] * 3, "AccessDenied", "unknown"]
    assert lines[0]["principal"] == f"{ARN}user/ann"
    assert lines[0]["stored_keys"] == [key["AccessKeyId"]]
    assert lines[3]["targets"] == {"UserName": "ann"}
    assert lines[-1]["arguments"] == {"UserName": "ann"}
    assert "hidden" not in json.dumps(lines)
    assert key["SecretAccessKey"] not in json.dumps(lines)
