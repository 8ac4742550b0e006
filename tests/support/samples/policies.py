"""Policies, principals and the rules of the bucket ``buk``, for tests of the evaluator."""

import json

from sos.s3.access.buckets.bucket_settings import Ownership, PublicAccessBlock
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.parser import parse_policy, with_bindings
from sos.s3.access.principals.principal import principal_of

S3 = "arn:aws:s3:::"
HOME, OTHER = principal_of("0a" * 32, ""), principal_of("0b" * 32, "")
ANN = f"arn:aws:iam::{HOME.number}:user/ann"
PROVIDER = f"arn:aws:iam::{HOME.number}:oidc-provider/id.example/Realm"


def allow(action, resource="*", **more):
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}


def deny(action, resource="*", **more):
    return allow(action, resource, Effect="Deny", **more)


def document(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()


def parsed(*statements, kind=PolicyKind.IDENTITY):
    text = document(*statements)
    if kind in (PolicyKind.BUCKET, PolicyKind.TRUST):
        text = with_bindings(text, {ANN: "id-ann", PROVIDER: "id-provider"})
    return parse_policy(text, kind, bucket="buk")


def user(*statements, unique_id="id-ann", tags=()):
    policies = [parsed(*statements)] if statements else []
    return HOME.as_user(unique_id=unique_id, arn=ANN, name="ann", policies=policies, tags=tags)


def rules(*statements, owner=HOME, acl=""):
    return BucketRules(
        name="buk",
        owner=owner.account,
        policy=parsed(*statements, kind=PolicyKind.BUCKET) if statements else None,
        ownership=Ownership.PREFERRED if acl else Ownership.ENFORCED,
        block=PublicAccessBlock(*[False] * 4),
        acl=acl,
    )
