"""Policies that name users and roles in a catalog, and the explanation of a decision."""

import json
from contextlib import closing
from copy import replace

import pytest

from sos.catalog.schema.model import BucketSetting, account_number
from sos.catalog.schema.security.identities import IdentityKind
from sos.s3.access.buckets import public_read
from sos.s3.access.buckets.bucket_settings import BLOCKED
from sos.s3.access.policy.binding import bind_trust_policy, shown_policy
from sos.s3.access.policy.parser import POLICY_BYTES_MAX, parse_bucket_policy, with_bindings
from sos.s3.errors import MalformedPolicy
from sos.s3.handlers.bucket_config import stored_setting
from sos.s3.protection.carrying import carry
from sos.s3.protection.comparison import lacking_restriction
from tests.support.catalog.identities import Policies
from tests.support.samples.catalog import formation
from tests.support.samples.identities import PROVIDER, identity
from tests.support.samples.policies import S3, allow, deny, document

IAM = f"arn:aws:iam::{account_number(formation().owner_id)}"
ANN, ANN_ARN = identity("ann", path="/staff/"), f"{IAM}:user/staff/ann"


def grant(arn=ANN_ARN, **more):
    return document(allow("s3:GetObject", f"{S3}bucket/*", Principal={"AWS": [arn]}, **more))


@pytest.fixture
def catalog(tmp_path):
    found = Policies(tmp_path)
    with closing(found.store):
        found.change(ANN, PROVIDER)
        yield found


def test_grant_follows_a_rename_and_not_a_namesake(catalog):
    stored = catalog.put_policy(grant()).decode()
    assert catalog.call(shown_policy, stored).encode() == grant()
    renamed, namesake = replace(ANN, name="anne"), replace(ANN, unique_id="id-new")
    catalog.change(renamed)
    catalog.change(namesake)

    assert catalog.explain(renamed).reason == "statement 1 of the bucket policy allows it"
    assert not catalog.explain(namesake).is_allowed
    assert json.loads(catalog.call(shown_policy, stored)) == json.loads(grant(f"{ANN_ARN}e"))
    catalog.change(deleted=[renamed])
    assert json.loads(catalog.call(shown_policy, stored)) == json.loads(grant("id-ann"))


@pytest.mark.parametrize(
    "name",
    [
        "id-ann",
        "arn:aws:iam::111111111111:user/staff/ann",
        *(
            f"{IAM}:{each}"
            for each in ("user/ann", "role/staff/ann", "user/*", "group/g", "user/" + "é" * 600)
        ),
    ],
    ids=range(7),
)
def test_principal_must_exist(catalog, name):
    with pytest.raises(MalformedPolicy):
        catalog.put_policy(grant(name))


def test_client_cannot_supply_bindings(catalog):
    with pytest.raises(MalformedPolicy):
        catalog.put_policy(with_bindings(grant(), {ANN_ARN: "id-other"}))


def test_bindings_survive_public_read_and_a_restore(catalog):
    stored = catalog.put_policy(grant().ljust(POLICY_BYTES_MAX))
    opened = public_read.with_public_read(stored, "bucket", "a*", BLOCKED)
    assert public_read.public_prefixes(opened, "bucket") == ["a*"]
    closed = {BucketSetting.POLICY: public_read.without_public_read(opened)}
    original = catalog.protection().with_documents(closed)
    catalog.change(deleted=[ANN])
    catalog.change(replace(ANN, unique_id="id-new"))

    saved = catalog.call(carry, original, bucket="copy", owner="").documents[BucketSetting.POLICY]
    restored = stored_setting(BucketSetting.POLICY, saved, "copy", is_stored=True)
    assert parse_bucket_policy(restored, "copy").principals == {"id-ann"}


def test_restore_compares_denials_by_the_user_that_they_bind(catalog):
    catalog.put_policy(document(deny("s3:GetObject", f"{S3}bucket/*", Principal={"AWS": ANN_ARN})))
    original = catalog.protection()

    catalog.change(replace(ANN, name="renamed"))
    assert not lacking_restriction(original, catalog.protection())

    catalog.change(deleted=[ANN])
    catalog.change(replace(ANN, unique_id="id-namesake"))
    assert "lacks a Deny" in lacking_restriction(original, catalog.protection())


def test_trust_policy_is_bound(catalog):
    principal = {"AWS": ANN_ARN, "Federated": f"{IAM}:oidc-provider/issuer.example"}
    text = document(
        {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": principal}
    ).decode()
    catalog.change(
        identity("r", IdentityKind.ROLE, trust_policy=catalog.call(bind_trust_policy, text))
    )
    question = ("sts:AssumeRole", f"{IAM}:role/r")
    assert catalog.explain(ANN, *question).is_allowed
    assert not catalog.explain(replace(ANN, unique_id="id-new"), *question).is_allowed
    catalog.change(deleted=[PROVIDER])
    with pytest.raises(MalformedPolicy):
        catalog.call(bind_trust_policy, text)


def test_explanation_has_the_statement_and_its_assumptions(catalog):
    outside = deny("s3:*", Condition={"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}})
    ann = replace(
        ANN,
        attached_policies=("read-only",),
        inline_policies=(("lan", document(outside).decode()),),
    )
    denied = catalog.explain(ann)
    assert denied.reason == "statement 1 of inline policy lan of user ann denies it"
    assert json.loads(denied.statement) == outside
    assert "aws:sourceip" in denied.notes[0]
    inside = {"aws:SourceIp": "10.0.0.7"}
    allowed = catalog.explain(ann, "GetObject", "missing/k", inside)
    assert allowed.is_allowed
    assert allowed.notes == ("the bucket missing does not exist",)
    assert catalog.explain(ann, "s3:ListAllMyBuckets", "", inside).is_allowed
    assert not catalog.explain(replace(ann, enabled=False), context=inside).is_allowed


@pytest.mark.parametrize(
    ("question", "problem"),
    [
        ({"action": "s3:Get*"}, "unknown action"),
        ({"resource": "bucket"}, "BUCKET/KEY"),
        ({"action": "s3:ListBucket"}, "s3:prefix"),
        ({"action": "iam:GetUser"}, "an ARN"),
        ({"action": "sts:AssumeRole"}, "existing role"),
        ({"context": {"aws:SourceIp": "here"}}, "not a valid value"),
        ({"context": {"ip": "::1"}}, "unknown condition key"),
    ],
)
def test_mistaken_question_is_refused(catalog, question, problem):
    with pytest.raises(ValueError, match=problem):
        catalog.explain(ANN, **question)
