"""A summary of rights skips and groups buckets without changing its result."""

from copy import replace
from unittest.mock import patch

import pytest

from sos.catalog.schema.security.signers import NO_KEY
from sos.s3.access.policy.parser import parse_bucket_policy, with_bindings
from sos.s3.access.reports import rights
from sos.s3.access.reports.rules_index import IndexEntry, RulesIndex, index_entry
from sos.s3.auth.caller import unlimited_key
from tests.support.samples.policies import (
    ANN,
    HOME,
    OTHER,
    S3,
    allow,
    deny,
    document,
    parsed,
    rules,
    user,
)

GET = "s3:GetObject"


def bucket(name, effect=allow, *, path="/*", ann="id-ann", owner=HOME, **elements):
    statement = effect(GET, S3 + name + path, **(elements or {"Principal": "*"}))
    policy = parse_bucket_policy(with_bindings(document(statement), {ANN: ann}), name)
    return replace(rules(owner=owner), name=name, policy=policy)


def summarize(principal, entries):
    index = RulesIndex()
    for entry in entries:
        index.add(entry)
    summary = rights.RightsSummary(principal, unlimited_key(NO_KEY, HOME.account), {})
    list(summary.evaluate(index))
    return summary.lines(hides_buckets=False)


BUCKETS = [
    *map(bucket, ("ann", "logs", "logs-a", "logs-b", "web")),
    bucket("folder", path="/public/*"),
    bucket("foreign", owner=OTHER),
    bucket("office", Principal="*", Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}),
    bucket("closed", deny),
    bucket("account", deny, Principal={"AWS": HOME.number}),
    bucket("for-ann", Principal={"AWS": ANN}),
    bucket("only-ann", deny, NotPrincipal={"AWS": ANN}),
    bucket("only-namesake", deny, ann="id-former", NotPrincipal={"AWS": ANN}),
    rules(acl="public-read"),
]


@pytest.mark.parametrize("effect", [allow, deny])
@pytest.mark.parametrize(
    "path", ["*", "logs/*", "logs-*", "logs-*/*", "*-b/*", "logs*.gz", "w?b/*", "${aws:username}/*"]
)
def test_result_equals_that_of_evaluating_each_bucket(effect, path):
    principal = user(effect("s3:*", S3 + path))
    separate = [IndexEntry(row, frozenset("*"), row.name.encode()) for row in BUCKETS]
    assert summarize(principal, map(index_entry, BUCKETS)) == summarize(principal, separate)


@pytest.mark.parametrize("path", ["own/*", "web-*"])
def test_number_of_decisions_does_not_grow_with_similar_buckets(path):
    def decisions(count):
        # Each change of a policy gives its bucket an epoch that no other bucket has.
        similar = [replace(bucket(f"web-{number}"), access_epoch=number) for number in range(count)]
        entries = map(index_entry, similar)
        with patch.object(rights, "predict", wraps=rights.predict) as predict:
            lines = summarize(user(allow("s3:PutObject", S3 + path)), entries)
        assert f"web-{count - 1}" in "".join(lines)
        return predict.call_count

    assert decisions(50) == decisions(2)


def test_policies_for_other_users_do_not_make_the_rights_unknown():
    others = [bucket(f"b-{number}", ann="id-bob", Principal={"AWS": ANN}) for number in range(250)]
    principal = user(allow(GET, [f"{S3}own/{number}/*" for number in range(250)]))
    assert summarize(principal, map(index_entry, others)) == ("read (partly) in own",)


def test_only_reads_that_everyone_has_count_as_public():
    public = {row.name for row in BUCKETS[:-1] if index_entry(row).private}
    assert public == {"ann", "logs", "logs-a", "logs-b", "web", "folder", "foreign"}
    web = bucket("web")
    assert not index_entry(replace(web, block=replace(web.block, restrict=True))).private


def words(principal, bucket_rules):
    summary = rights.RightsSummary(principal, unlimited_key(NO_KEY, principal.account), {})
    list(summary.evaluate_bucket(bucket_rules))
    return summary.words_in("buk")


def listing(prefix, effect=allow, operator="StringLike"):
    return effect("s3:ListBucket", S3 + "buk", Condition={operator: {"s3:prefix": prefix}})


READ_A = allow(GET, S3 + "buk/a/*")


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        ([listing("a/*")], "list, read in a/*"),
        ([listing("a/*"), listing("b/*")], "list (partly); read in a/*"),
        ([listing(["a/*", "*.txt"])], "list (partly); read in a/*"),
        ([listing("a/*"), listing("a/b/*", deny)], "list (partly); read in a/*"),
        ([listing("a/", operator="StringEquals")], "list (partly); read in a/*"),
        ([listing("a/*", operator="StringLikeIfExists")], "list (partly); read in a/*"),
        ([listing("b/*"), listing("b/*", deny)], "read in a/*"),
    ],
)
def test_listing_is_reported_for_the_prefixes_of_its_conditions(statements, expected):
    assert words(user(READ_A, *statements), rules()) == expected


def test_deny_on_the_kms_key_is_reported():
    expected = "read in a/*; a Deny limits reading aws:kms objects"
    assert words(user(READ_A, deny("kms:Decrypt", "*")), rules()) == expected


def past(prefix, effect=allow, operator="StringLike", **conditions):
    conditions[operator] = {"s3:prefix": prefix}
    return effect("sos:ReadSnapshot", S3 + "buk", Condition=conditions)


ALL_PAST = allow("sos:ReadSnapshot", S3 + "buk")
PARTLY = "read snapshots (partly); read in a/*"


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        ([past("a/*")], "read, read snapshots in a/*"),
        ([past(["a/*", "a/b/*"])], "read, read snapshots in a/*"),
        ([past(["a/*", "b/*"])], "read, read snapshots in a/*; read snapshots in b/*"),
        ([past("a/*"), ALL_PAST], "read snapshots; read in a/*"),
        ([past("a/*"), past("a/b/*", deny)], PARTLY),
        ([past("a/*.txt")], PARTLY),
        ([past("a/", operator="StringEquals")], PARTLY),
        ([past("a/*", operator="StringNotLike")], PARTLY),
        ([past("a/*", IpAddress={"aws:SourceIp": "10.0.0.0/8"})], PARTLY),
        ([ALL_PAST, past("a/*", deny, "StringNotLike")], PARTLY),
    ],
)
def test_snapshots_are_reported_for_the_prefixes_of_their_conditions(statements, expected):
    assert words(user(READ_A, *statements), rules()) == expected


def test_grants_without_a_common_key_give_no_right():
    writer = user(allow("s3:PutObject"), READ_A)

    def narrowed_to(path):
        return writer.narrowed(parsed(allow("s3:PutObject"), allow(GET, S3 + path)))

    assert words(narrowed_to("buk/b/*"), rules()) == "write"
    assert words(narrowed_to("buk/a/only.txt"), rules()) == "read (partly), write"
    assert words(narrowed_to("buk/*.txt"), rules()) == "read (partly), write"


@pytest.mark.parametrize(
    ("variable", "expected"), [("aws:username", ""), ("aws:username, 'all'", "read (partly)")]
)
def test_role_has_no_home_folder(variable, expected):
    policy = parsed(allow(GET, f"{S3}buk/${{{variable}}}/*"))
    role = HOME.as_role(unique_id="id-job", arn="arn", session_name="job", policies=[policy])
    assert words(role, rules()) == expected


def test_acl_lets_another_account_write_only_partly():
    writable = rules(acl="public-read-write")
    assert words(OTHER, writable) == "list, write (partly), delete (partly)"
    assert words(user(), writable) == "list, write, delete"


def test_void_folder_does_not_hide_a_listing():
    principal = user(allow(GET, S3 + "buk//a/*"), listing("/a/*"), listing("b/*"))
    assert words(principal, replace(rules(), drops_leading_slash=True)) == "list (partly)"
