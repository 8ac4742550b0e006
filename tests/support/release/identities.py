"""Stores every kind of identity and session of 0.6.0, and checks their access through any node."""

from functools import partial

from tests.support.cluster.identity import (
    allow,
    aws_client,
    create_role,
    create_user,
    policy,
    trust,
)
from tests.support.oidc.issuer import AUDIENCE
from tests.support.release.features import answer

# Each object is named for the only rule that grants access to it.
OBJECTS = ("inline", "group", "old-version", "bucket-policy", "role", "tag/red", "tag/blue", "web")
USER_OBJECTS = {"inline", "group", "bucket-policy"}


class Identities:
    """A bucket, a user, a group, a managed policy and two roles, which are all called ``name``."""

    def __init__(self, name, node, issuer, **issuer_options):
        self._name, self._issuer = name, issuer
        s3, iam = aws_client(node, "s3"), aws_client(node, "iam")
        iam.meta.events.register(  # boto3 does not know the options that SOS adds.
            "before-call.iam.CreateOpenIDConnectProvider",
            lambda params, **_: params["body"].update(issuer_options),
        )
        s3.create_bucket(Bucket=name)
        for key in OBJECTS:
            s3.put_object(Bucket=name, Key=key, Body=key.encode())
        user = self._create_user(iam)
        grant = self._allow("bucket-policy", Principal={"AWS": user})
        s3.put_bucket_policy(Bucket=name, Policy=policy(grant))
        self._create_roles(iam, user)
        self._description = self._describe(iam)
        self.renew_sessions(node)

    def _allow(self, key, **more):
        return allow("s3:GetObject", f"arn:aws:s3:::{self._name}/{key}", **more)

    def _create_user(self, iam):
        name = self._name
        denial = self._allow("tag/*", Effect="Deny")
        arn, self._key = create_user(iam, name, self._allow("inline"), denial)
        self._disabled_key = iam.create_access_key(UserName=name)["AccessKey"]
        key_id = self._disabled_key["AccessKeyId"]
        iam.update_access_key(UserName=name, AccessKeyId=key_id, Status="Inactive")
        self.keys = {"active": self._key, "disabled": self._disabled_key}
        first = policy(self._allow("old-version"))
        second = policy(self._allow("group"), self._allow("tag/*"))
        self._policy = iam.create_policy(PolicyName=name, PolicyDocument=first)["Policy"]["Arn"]
        iam.create_policy_version(PolicyArn=self._policy, PolicyDocument=second, SetAsDefault=True)
        iam.create_group(GroupName=name)
        iam.attach_group_policy(GroupName=name, PolicyArn=self._policy)
        iam.add_user_to_group(GroupName=name, UserName=name)
        return arn

    def _create_roles(self, iam, user):
        trusted = trust({"AWS": user}, ["sts:AssumeRole", "sts:TagSession"])
        by_tag = self._allow("tag/${aws:PrincipalTag/team}")
        self._role = create_role(iam, self._name, trusted, self._allow("role"), by_tag)
        issuer = self._issuer
        provider = iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=[AUDIENCE])
        claims = {f"{issuer.host}:aud": AUDIENCE, f"{issuer.host}:sub": "job"}
        trusted = trust(
            {"Federated": provider["OpenIDConnectProviderArn"]},
            "sts:AssumeRoleWithWebIdentity",
            Condition={"StringEquals": claims},
        )
        self._web_role = create_role(iam, f"{self._name}-web", trusted, self._allow("web"))

    def _describe(self, iam):
        return (
            iam.get_group(GroupName=self._name)["Users"],
            iam.get_role(RoleName=self._name)["Role"],
            iam.list_access_keys(UserName=self._name)["AccessKeyMetadata"],
            iam.list_policy_versions(PolicyArn=self._policy)["Versions"],
        )

    def renew_sessions(self, node):
        """Get new sessions from ``node``, which also checks the trust policies."""
        sts = aws_client(node, "sts", self._key)
        assume = partial(sts.assume_role, RoleSessionName="test")
        exchange = partial(
            sts.assume_role_with_web_identity, RoleArn=self._web_role, RoleSessionName="test"
        )
        replies = {
            "user": sts.get_session_token(),
            "narrowed": assume(Policy=policy(self._allow("inline"), self._allow("role"))),
            "managed": assume(PolicyArns=[{"arn": self._policy}]),
            "role": assume(RoleArn=self._role, Tags=[{"Key": "team", "Value": "red"}]),
            "web": exchange(WebIdentityToken=self._issuer.token()),
        }
        self.sessions = {kind: reply["Credentials"] for kind, reply in replies.items()}
        assert answer(assume, RoleArn=self._web_role) == "AccessDenied"
        assert answer(exchange, WebIdentityToken=self._issuer.token(sub="other")) == "AccessDenied"

    def _readable(self, node, credentials, refusal="AccessDenied"):
        """Return the keys that are readable. Other reads, and a write, must get ``refusal``."""
        s3 = aws_client(node, "s3", credentials)
        found = {key: answer(s3.get_object, Bucket=self._name, Key=key) for key in OBJECTS}
        errors = {key: code for key, code in found.items() if isinstance(code, str)}
        assert set(errors.values()) == {refusal}, errors
        assert answer(s3.put_object, Bucket=self._name, Key="inline") == refusal
        return found.keys() - errors.keys()

    def check(self, node):
        assert self._describe(aws_client(node, "iam")) == self._description
        assert self._readable(node, self._key) == USER_OBJECTS
        assert not self._readable(node, self._disabled_key, "InvalidAccessKeyId")
        readable = {kind: self._readable(node, one) for kind, one in self.sessions.items()}
        assert readable == {
            "user": USER_OBJECTS,
            "narrowed": {"inline"},
            "managed": {"group"},
            "role": {"role", "tag/red"},
            "web": {"web"},
        }, readable

    def change(self, node):
        """Edit the stored records, and check the effect on a key and on a running session."""
        iam, name, session = aws_client(node, "iam"), self._name, self.sessions["user"]
        iam.set_default_policy_version(PolicyArn=self._policy, VersionId="v1")
        assert self._readable(node, session) == {"inline", "old-version", "bucket-policy"}
        iam.remove_user_from_group(GroupName=name, UserName=name)
        key_id = self._disabled_key["AccessKeyId"]
        iam.update_access_key(UserName=name, AccessKeyId=key_id, Status="Active")
        assert self._readable(node, self._disabled_key) == {"inline", "bucket-policy"}
        iam.delete_access_key(UserName=name, AccessKeyId=self._key["AccessKeyId"])
        assert not self._readable(node, session, "InvalidToken")
