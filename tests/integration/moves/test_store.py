"""The store uses every feature, and the observer sees each of them."""

from sos.catalog.schema import keys
from sos.catalog.schema.all_tables import ALL_TABLES
from sos.catalog.schema.buckets.bucket_aspects import ASPECTS, SETTINGS
from tests.support.moves.callers import CALLERS
from tests.support.moves.judge import Change, changes_between
from tests.support.moves.observer import Fact, observe

_SEVERAL_NODES = "Only replication or erasure coding between several nodes fills it."
_CLEANUP = "It queues the removal of data that users can no longer see, and empties by itself."
# The tables that the store need not fill, and why.
MAY_BE_EMPTY = {
    **dict.fromkeys(("owed", "dropped", "drop_progress", "rebalance_pass"), _SEVERAL_NODES),
    "retirements": _SEVERAL_NODES,
    **dict.fromkeys(("age_marks", "encodable_blobs"), _SEVERAL_NODES),
    **dict.fromkeys(("abandoned", "releasing", "forgotten", "tombstones"), _CLEANUP),
    **dict.fromkeys(("history_trims", "mirror_leftovers"), _CLEANUP),
    "deleted_holders": "The changes of rights between moves fill it.",
    "inherited_denies": "A promotion fills it, and the way back reads it.",
    "conversions": "Only a conversion of MinIO's volume fills it. test_cleanup.py restores one.",
    "digests": "Members compare their catalogs with it, and it holds no data of users.",
    "lifecycle_scans": "It holds the position of a running scan, which can start over.",
    "running_tasks": "A task ends by itself. test_restore_snapshots.py restores a running one.",
}


def test_every_table_has_a_row_or_a_reason(original):
    used = {row_key[: keys.PREFIX_BYTES] for row_key in original.store.site.row_keys()}
    empty = {table.name for table in ALL_TABLES if table.prefix not in used}
    assert not empty - MAY_BE_EMPTY.keys(), "fill these tables in tests/support/moves/store.py"
    assert MAY_BE_EMPTY.keys() <= {table.name for table in ALL_TABLES}


def test_every_setting_is_stored(original):
    rows = [
        row_key for row_key in original.store.site.row_keys() if row_key.startswith(keys.SETTING)
    ]
    assert {row_key[-1] for row_key in rows} == {setting.value for setting in SETTINGS}


def test_every_aspect_is_observed(original):
    meanings = [
        Change(fact, False, items).meaning for fact, items in original.facts.items() if items
    ]
    assert {one.aspects[0] for one in meanings if len(one.aspects) == 1} >= ASPECTS.keys()


def test_each_rule_has_its_effect(original):
    everyone = set(CALLERS)
    account = {"root", "allowed", "denied", "session", "namesake"}
    expected = {
        ("plain", "may write", "private"): account,
        ("shared", "may read", "allow-all"): everyone - {"limited"},
        ("shared", "may write", "allow-name"): account | {"guest", "team", "partner"},
        ("shared", "may read", "deny-name"): {"root", "allowed"},
        ("shared", "may write", "deny-arn"): {"root", "allowed"},
        ("shared", "may delete", "deny-account"): account | {"guest", "anonymous"},
        ("shared", "may read", "deny-others"): account | {"guest"},
        ("shared", "may read", "deny-except"): {"root", "allowed"},
        ("shared", "may read", "deny-tag"): {"root", "allowed"},
        ("personal", "may read", "user-deny"): account - {"denied"},
        ("personal", "may write", "key-limit"): account | {"limited"},
        ("granted", "may list"): everyone - {"limited"},
        ("granted", "may read", "public-acl"): everyone - {"limited"},
        ("granted", "may read", "account-acl"): account | {"team"},
        ("blocked", "may read", "public-acl"): account,
        ("teams", "may read", "private"): {"team"},
        ("locked", "may destroy", "compliance"): set(),
        ("locked", "may destroy", "held"): set(),
        ("locked", "may destroy", "governance/denied"): set(),
        ("locked", "may destroy", "governance/allowed"): {"allowed, bypassing governance"},
        ("locked", "lock of new objects"): {"retention"},
        ("granted", "expiration"): {"due objects are deleted"},
        ("paused", "expiration"): set(),
        ("plain", "object_encryption", "large"): set(),
        ("plain", "encryption of new objects"): {"x-amz-server-side-encryption: AES256"},
    }
    assert {fact: original.facts[Fact(*fact)] for fact in expected} == expected


def test_observing_changes_nothing(original):
    again = observe(original.store, {})
    assert [str(change) for change in changes_between(original.facts, again)] == []
    assert again.keys() == original.facts.keys()
