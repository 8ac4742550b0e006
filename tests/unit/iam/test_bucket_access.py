"""The actions that edit the inline policy `bucket-access`."""

import json
import random
from pathlib import Path
from typing import get_args

import pytest

from sos.base.features import LEVEL
from sos.catalog.schema.commands import RaiseLevel
from sos.iam.access_levels import Access, access_policy
from tests.unit.iam.directories import READ, step

# The documents that 0.7.0 wrote.
RELEASED = json.loads((Path(__file__).parents[1] / "golden" / "bucket_access.json").read_text())
ANN = {"UserName": "ann"}
POLICY = {**ANN, "PolicyName": "bucket-access"}
WRITE = access_policy("write", ("abc",), ("in/",), has_history=True)


@pytest.fixture(autouse=True)
def ann(iam):
    iam("CreateUser", **ANN)


def places(grants):
    return {(grant["Access"], grant["Bucket"], grant["Prefix"]) for grant in grants}


def granted(iam):
    return places(iam("DescribeUser", **ANN)["Grants"])


@pytest.mark.parametrize("case", RELEASED)
def test_released_policy_is_the_same_after_adding_and_removing(iam, case):
    iam("PutUserPolicy", **POLICY, PolicyDocument=json.dumps(case, indent=2))
    before = granted(iam)
    for level in get_args(Access):
        iam("AddUserAccess", **ANN, Access=level, Buckets=["new"])
        assert granted(iam) == before | {(level, "new", "")}
        iam("RemoveUserAccess", **ANN, Buckets=["new"])
        assert json.loads(iam("GetUserPolicy", **POLICY)["PolicyDocument"]) == case


def test_older_grant_on_a_prefix_gets_its_history_only_when_it_is_given_again(iam):
    iam.apply(RaiseLevel(level=LEVEL))
    older = json.loads(WRITE)
    assert older["Statement"].pop()["Action"] == ["sos:ReadSnapshot"]
    iam("PutUserPolicy", **POLICY, PolicyDocument=json.dumps(older))
    iam("AddUserAccess", **ANN, Access="write", Buckets=["abc"], Prefixes=["other/"])
    iam("RemoveUserAccess", **ANN, Buckets=["abc"], Prefixes=["other/"])
    assert json.loads(iam("GetUserPolicy", **POLICY)["PolicyDocument"]) == older
    change = iam("AddUserAccess", **ANN, Access="write", Buckets=["abc"], Prefixes=["in/"])
    assert places(change["Added"]) == {("write", "abc", "in/")}
    assert json.loads(iam("GetUserPolicy", **POLICY)["PolicyDocument"]) == json.loads(WRITE)


def test_random_edits_keep_every_other_grant(iam):
    rng = random.Random(1)
    levels = {}
    for _ in range(120):
        buckets = rng.choices(["abc", "abcd", "xyz"], k=2)
        prefixes = rng.choices(["a/", "a/b", "*", "$", "${*}", "é?"], k=rng.randrange(3))
        level = rng.choice(["read", "write"])
        verb = rng.choice(["Add", "Add", "Add", "Remove", "Put"])
        if verb == "Remove" and levels:
            bucket, _ = rng.choice(sorted(levels))
            iam("RemoveUserAccess", **ANN, Buckets=[bucket])
            levels = {place: held for place, held in levels.items() if place[0] != bucket}
        elif verb != "Remove":
            grant = {**ANN, "Access": level, "Buckets": buckets, "Prefixes": prefixes}
            if len(set(buckets)) > 1 and len(set(prefixes)) > 1:
                assert iam.error(f"{verb}UserAccess", **grant) == "InvalidInput"
                continue
            iam(f"{verb}UserAccess", **grant)
            levels = {} if verb == "Put" else levels
            for place in [(bucket, prefix) for bucket in buckets for prefix in prefixes or [""]]:
                levels[place] = "write" if levels.get(place) == "write" else level
        assert granted(iam) == {(held, *place) for place, held in levels.items()}


@pytest.mark.parametrize(
    "document",
    [
        READ,
        json.dumps({"Version": "2012-10-17", "Statement": json.loads(WRITE)["Statement"][0]}),
        WRITE.replace('"s3:DeleteObject", ', ""),
        WRITE.replace("Allow", "Deny", 1),
        WRITE.replace("abc", "abc-*"),
        WRITE.replace("in/", "${aws:username}/"),
        WRITE.replace("in/*", "in/*.jpg"),
        WRITE.replace("in/", ""),
        WRITE.replace('"Version"', '"Id": "mine", "Version"'),
        WRITE.replace('"Objects"', '"Objects", "Condition": {"Null": {"aws:Referer": "true"}}'),
        WRITE[:-2] + ', {"Effect": "Deny", "Action": "s3:*", "Resource": "*"}]}',
    ],
    ids=range(11),
)
def test_only_set_access_replaces_a_hand_edited_policy_and_returns_it(iam, document):
    iam("PutUserPolicy", **ANN, PolicyName="Bucket-Access", PolicyDocument=document)
    assert iam.error("AddUserAccess", **ANN, Access="read", Buckets=["xyz"]) == "InvalidInput"
    assert iam.error("RemoveUserAccess", **ANN, Buckets=["abc"]) == "InvalidInput"
    assert "Grants" not in iam("DescribeUser", **ANN)
    assert iam("PutUserAccess", **ANN, Access="read")["ReplacedDocument"] == document


def test_overtaken_grant_neither_loses_a_grant_nor_undoes_a_removal(iam):
    iam("AddUserAccess", **ANN, Access="read", Buckets=["old"])
    iam.overtaking.append(step("RemoveUserAccess", **ANN, Buckets=["old"]))
    iam.overtaking.append(step("AddUserAccess", **ANN, Access="write", Buckets=["abc"]))
    iam("AddUserAccess", **ANN, Access="read", Buckets=["xyz"])
    assert granted(iam) == {("write", "abc", ""), ("read", "xyz", "")}


def test_set_access_reports_only_what_the_new_grant_lacks(iam):
    iam("AddUserAccess", **ANN, Access="read", Buckets=["abc", "xyz"], Prefixes=["in/"])
    change = iam("PutUserAccess", **ANN, Access="write", Buckets=["abc"])
    assert places(change["Removed"]) == {("read", "xyz", "in/")}
    assert places(iam("PutUserAccess", **ANN, Access="read")["Removed"]) == {("write", "abc", "")}


def test_refused_edit_changes_nothing(iam):
    large = {**ANN, "Access": "read", "Prefixes": [letter * 1000 for letter in "abcdefgh"]}
    iam("AddUserAccess", **large, Buckets=["abc"])
    before = granted(iam)
    assert iam.error("AddUserAccess", **large, Buckets=["xyz"]) == "LimitExceeded"
    for buckets in ([], ["*"], ["a/b"]):
        assert iam.error("AddUserAccess", **ANN, Access="read", Buckets=buckets) == "InvalidInput"
    assert iam.error("RemoveUserAccess", **ANN, Buckets=["abc", "typo"]) == "NoSuchEntity"
    assert granted(iam) == before


def test_deploy_key_needs_a_user_who_may_deploy(iam):
    site = {"Access": "deploy", "Buckets": ["site"]}
    iam("AttachUserPolicy", **ANN, PolicyArn="SOSAdministrator")
    assert iam.error("IssueAccessKey", **ANN, **site) == "InvalidInput"
    assert iam.error("IssueAccessKey", **ANN, Access="deploy") == "InvalidInput"
    iam("AddUserAccess", **ANN, **site)
    assert iam("IssueAccessKey", **ANN, **site)["AccessKey"]
    assert iam("IssueAccessKey", **ANN, Access="deploy")["AccessKey"]
    assert iam.error("IssueAccessKey", **ANN, Access="deploy", Buckets=["other"]) == "InvalidInput"
