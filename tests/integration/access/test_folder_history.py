"""A condition that withholds one folder's history covers every way to that history."""

import pytest

from sos.catalog.schema.security.identities import IdentityKind
from sos.s3.access.reports.explain import explain
from tests.support.cluster.identity import allow
from tests.support.s3 import snapshots
from tests.support.s3.snapshots import EVERYTHING
from tests.support.s3.transactions import element, transact

endpoint = snapshots.endpoint
ids = snapshots.ids
past = snapshots.past

READ = "sos:ReadSnapshot"
OTHERS = allow(["s3:*", "sos:CreateSnapshot"])


def on_prefix(effect, operator, *values):
    return allow(READ, Effect=effect, Condition={operator: {"s3:prefix": values}})


WITHHOLDING = {
    "deny": (EVERYTHING, on_prefix("Deny", "StringLike", "in/*")),
    "deny of one key": (EVERYTHING, on_prefix("Deny", "StringEquals", "in/gone")),
    "deny in any case": (EVERYTHING, on_prefix("Deny", "StringEqualsIgnoreCase", "IN/Gone")),
    "deny with a variable": (EVERYTHING, on_prefix("Deny", "StringLike", "${jwt:sub, 'in'}/g*")),
    "allow of the rest": (OTHERS, on_prefix("Allow", "StringNotLike", "in/*")),
    "allow if it exists": (OTHERS, on_prefix("Allow", "StringLikeIfExists", "k*")),
    "allow with the top": (OTHERS, on_prefix("Allow", "StringLike", "", "i", "k*")),
}
REFUSED = (
    *("GET /ALIAS/in/gone", "HEAD /ALIAS/in/gone", "GET /ALIAS/in/gone?tagging"),
    "PUT /BUCKET/copy ALIAS/in/gone",
    *("GET /ALIAS", "GET /ALIAS?list-type=2&prefix=", "GET /ALIAS?prefix=i"),
    *("GET /ALIAS?prefix=in/", "GET /ALIAS?prefix=in/g&delimiter=/"),
    *("GET /BUCKET?sos-past", "GET /BUCKET?sos-past&prefix=i&scope=folder"),
    "GET /BUCKET?sos-past&prefix=in/gone&scope=key",
    *("GET /BUCKET?sos-diff&from=s", "GET /BUCKET?sos-diff&from=s&prefix=i"),
    "GET /BUCKET?sos-snapshots&key=in/gone",
    *("POST /BUCKET?sos-rollback&snapshot=s", "POST /BUCKET?sos-rollback&snapshot=s&prefix="),
    "POST /BUCKET?sos-fork&target=BUCKET-fork&snapshot=s",
)
ALLOWED = (
    *("GET /ALIAS/kept", "PUT /BUCKET/copy ALIAS/kept", "GET /ALIAS?prefix=k"),
    *("GET /BUCKET?sos-past&prefix=k", "GET /BUCKET?sos-diff&from=s&prefix=k"),
    "POST /BUCKET?sos-rollback&snapshot=s&prefix=k",
)


def statuses(past, client, lines):
    return {line: past.ask(line, client).status for line in lines}


@pytest.mark.parametrize("name", WITHHOLDING)
def test_only_the_history_of_other_keys_is_open(past, ids, name):
    user = ids.user(*WITHHOLDING[name])
    assert statuses(past, user, REFUSED) == dict.fromkeys(REFUSED, 403)
    assert statuses(past, user, ALLOWED) == dict.fromkeys(ALLOWED, 200)


def test_deny_in_a_bucket_policy_binds_the_owner(past):
    past.set_policy(
        on_prefix("Deny", "StringLike", "in/*") | {"Principal": "*", "Resource": past.arn}
    )
    assert statuses(past, past.owner, REFUSED) == dict.fromkeys(REFUSED, 403)
    assert statuses(past, past.owner, ALLOWED) == dict.fromkeys(ALLOWED, 200)


def test_deny_covers_the_change_feed_which_needs_no_grant(past, ids):
    lines = [f"GET /BUCKET?sos-changes&prefix={prefix}" for prefix in ("", "in/", "k")]

    def refused(*statements):
        return [status == 403 for status in statuses(past, ids.user(*statements), lines).values()]

    assert refused(*WITHHOLDING["deny"]) == [True, True, False]
    assert refused(OTHERS) == [False, False, False]


def test_requests_that_reveal_no_withheld_key_work(past, ids):
    lines = (
        *("GET /BUCKET?sos-snapshots", "GET /BUCKET?sos-snapshots&key=kept", "HEAD /ALIAS"),
        "GET /BUCKET?sos-past&prefix=i&scope=key",
        "POST /BUCKET?sos-fork&target=BUCKET-fork",
    )
    assert statuses(past, ids.user(*WITHHOLDING["deny"]), lines) == dict.fromkeys(lines, 200)


def test_part_copy_undo_and_pin_are_refused(past, ids):
    user = ids.user(*WITHHOLDING["deny"])
    upload = element(past.ask("POST /BUCKET/copy?uploads", user), "UploadId")
    part = f"PUT /BUCKET/copy?partNumber=1&uploadId={upload} ALIAS/"
    assert [past.ask(part + key, user).status for key in ("in/gone", "kept")] == [403, 200]

    assert past.ask("PUT /BUCKET?sos-history&keep-s=3600").status == 204
    for key, status in (("in/late", 403), ("late", 200)):
        past.put(past.owner, key)
        change = past.put(past.owner, key, {"x-sos-change": "true"}).header("x-sos-change")
        undo = {"op": "undo", "key": key, "change": change}
        assert transact(user, past.name, undo).status == status

    site = (
        b"<WebsiteConfiguration><IndexDocument><Suffix>kept</Suffix></IndexDocument>"
        b"<Snapshot>s</Snapshot></WebsiteConfiguration>"
    )
    for client, status in ((user, 403), (ids.user(EVERYTHING), 200)):
        pin = client.request("PUT", f"/{past.name}", query=[("website", "")], body=site)
        assert pin.status == status


@pytest.mark.parametrize("name", WITHHOLDING)
def test_explain_agrees_with_requests(past, ids, endpoint, name):
    user = ids.identity(IdentityKind.USER, *WITHHOLDING[name])

    def answer(action, resource, **context):
        keys = {f"s3:{key}": value for key, value in context.items()}
        with endpoint.store.view() as view:
            return explain(view, user, action, past.fill(resource), keys, now_ms=1)

    assert not answer("GetObject", "ALIAS/in/gone").is_allowed
    assert not answer("GetObject", "ALIAS/in/gone", prefix="k").is_allowed
    assert answer("GetObject", "ALIAS/kept").is_allowed
    assert not answer("ListBucket", "ALIAS").is_allowed
    assert not answer("ListBucket", "ALIAS", prefix="i").is_allowed
    assert answer("ListBucket", "ALIAS", prefix="k").is_allowed
    wide = answer(READ, "BUCKET", prefix="i")
    assert not wide.is_allowed or "with this prefix is refused" in wide.notes[0]
    narrow = answer(READ, "BUCKET", prefix="k")
    assert narrow.is_allowed
    assert not any("is refused" in note for note in narrow.notes)
