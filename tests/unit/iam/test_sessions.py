"""The rights of sessions, in S3 and in IAM."""

import asyncio

import msgspec
import pytest

from sos.base.timing.clock import SystemIds
from sos.config.master_key import MasterKeys
from sos.iam.actors import SignedCaller
from sos.iam.sessions import SessionIssuer
from sos.iam.sts.messages import AssumeRole
from sos.iam.sts.rules import SessionRules
from sos.s3.access.decisions import decide
from sos.s3.auth.session_token import decode_token
from sos.s3.errors import AccessDenied
from tests.support.cluster.identity import allow, policy, trust
from tests.unit.iam.directories import ARN, READ

EVERYTHING = policy(allow("*"))
AS_ADMIN = {"RoleArn": f"{ARN}role/admin"}


@pytest.fixture(autouse=True)
def admin_role(iam):
    trusted = trust({"AWS": f"{ARN}root"}, ["sts:AssumeRole", "sts:TagSession"])
    iam("CreateRole", RoleName="admin", AssumeRolePolicyDocument=trusted)
    iam("PutRolePolicy", RoleName="admin", PolicyName="p", PolicyDocument=EVERYTHING)


def assume(iam, actor, *, minio_compat=False, **arguments):
    def claims(view):
        rules = SessionRules(view, {}, iam.clock.wall_ms())
        request = msgspec.convert(arguments, AssumeRole)
        return rules.assume_role(actor.caller, request, minio_compat=minio_compat)

    _, issued = asyncio.run(SessionIssuer(iam, MasterKeys(), SystemIds()).issue(claims))
    with iam.store.view() as view:
        sealed = decode_token(issued.session_token)
        return SignedCaller(iam.callers.find_session(view, issued.access_key, sealed), iam.callers)


def test_role_session_keeps_the_policy_of_its_key(iam):
    no_deletes = policy(allow("*"), allow("s3:Delete*", Effect="Deny"))
    ann = iam.user("ann", allow("sts:*"), PolicyDocument=no_deletes)
    principal = assume(iam, ann, **AS_ADMIN).caller.principal
    assert decide(principal, "s3:PutObject", "arn:aws:s3:::b/k", {}).is_allowed
    assert not decide(principal, "s3:DeleteObject", "arn:aws:s3:::b/k", {}).is_allowed


def test_key_without_a_user_cannot_assume_a_role(iam):
    iam("IssueAccessKey", AccessKeyId="managed")
    with pytest.raises(AccessDenied):
        assume(iam, iam.signed("managed"), **AS_ADMIN)


def test_sessions_share_saved_results_only_if_their_tags_are_equal(iam):
    ann = iam.user("ann", allow("sts:*"))

    def scope(**tags):
        listed = [{"Key": key, "Value": value} for key, value in tags.items()]
        return assume(iam, ann, Tags=listed, **AS_ADMIN).caller.service_id

    assert scope(team="a", job="x") == scope(job="x", team="a") != scope(team="b", job="x")


@pytest.mark.parametrize("has_role", [True, False])
def test_expiring_credentials_change_others_and_not_themselves(iam, has_role):
    actor = iam.user("ann", allow("*"), Expiration="2100-01-01T00:00:00Z")
    inline = {"PolicyName": "more", "PolicyDocument": READ}
    own_key = actor.caller.access_key
    if has_role:
        actor = assume(iam, actor, **AS_ADMIN)
        assert iam.error("PutRolePolicy", actor, RoleName="ADMIN", **inline) == "AccessDenied"
    iam("CreateUser", actor, UserName="bob")
    iam("CreateGroup", actor, GroupName="staff")
    for action, arguments in [
        ("CreateAccessKey", {}),
        ("PutUserPolicy", inline),
        ("AddUserToGroup", {"GroupName": "staff"}),
        ("UpdateUser", {"NewPath": "/new/"}),
    ]:
        iam(action, actor, UserName="bob", **arguments)
        assert iam.error(action, actor, UserName="ANN", **arguments) == "AccessDenied"
    keys = iam("ListAccessKeys", actor, UserName="ann")["AccessKeyMetadata"]
    assert [key["AccessKeyId"] for key in keys] == [own_key]


def test_narrowed_session_and_session_of_a_key_change_nothing(iam):
    ann = iam.user("ann", allow("*"))
    for session in (
        assume(iam, ann),
        assume(iam, ann, Policy=EVERYTHING, **AS_ADMIN),
        assume(iam, iam.user("bob", allow("*"), PolicyDocument=EVERYTHING), **AS_ADMIN),
    ):
        assert len(iam("ListUsers", session)["Users"]) == 2
        assert iam.error("CreateUser", session, UserName="new") == "AccessDenied"


def test_minio_mode_ignores_only_a_made_up_role(iam):
    ann = iam.user("ann", allow("*"))
    for arn in ("arn:xxx:xxx:xxx:xxxx", "arn:aws:iam::123456789012:role/any"):
        assert assume(iam, ann, minio_compat=True, RoleArn=arn).caller.role is None
    assert assume(iam, ann, minio_compat=True, **AS_ADMIN).caller.role.name == "admin"
    for arn in (f"{ARN}role/admni", f"{ARN}roles/admin"):
        with pytest.raises(AccessDenied):
            assume(iam, ann, minio_compat=True, RoleArn=arn)


def test_session_policy_with_a_mistyped_deny_still_gets_credentials(iam):
    """A program sends its unchanged policy at each renewal, also after an upgrade."""
    document = policy(allow("*"), allow("s3:DeleteObject", "arn:aws:s3:::logs", Effect="Deny"))
    session = assume(iam, iam.user("ann", allow("*")), Policy=document)
    assert len(iam("ListUsers", session)["Users"]) == 1
