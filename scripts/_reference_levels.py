"""Lists the actions that raise a cluster's feature level, for the table on the formats page.

The levels come from the declarations in sos/catalog/schema/. Every command version that the oldest
supported release lacks must appear here, and so must each field and enum member with ``Since`` that
a command can carry. The table therefore cannot miss one.
"""

from _environment import fail

from sos.base.features import (
    LEVEL_DEFERRED_CLEANUP,
    LEVEL_SAFE_DEFAULTS,
    LEVEL_TRANSACTIONS,
    LEVEL_TRUSTED_TIME,
)
from sos.catalog.schema.command_registry import COMMAND_REGISTRY
from sos.catalog.schema.commands import Command
from sos.catalog.schema.later_fields import EXTENDED_TAG, declared_levels, extended_levels

_OLDEST_LEVEL = LEVEL_DEFERRED_CLEANUP  # The level of 0.2.0.

# Each action, with the commands that it proposes or that follow from it. Name a command by its
# (tag, version), and a field or an enum member as "Class.name".
_ACTIONS = {
    "A conditional write from an AWS SDK": [(37, 1)],
    "A storage class other than `STANDARD`": [(36, 1)],
    "`sos key create --access write`, `sos key rotate-root`": [(9, 4), (42, 1)],
    "Requiring node TLS, `sos cluster rotate-key`": [(63, 1), (64, 1)],
    "A quota, `sos key limit`, a key that expires": [(38, 1), (45, 1), (46, 1)],
    "A `sos bucket` command that changes another account's bucket": [(47, 1)],
    "A master key, an encrypted object": [(71, 1), (72, 1), (73, 1), (67, 1), (68, 1), (37, 2)],
    "An encryption setting, a bucket policy with an escape such as `${*}`": [(30, 3), (70, 1)],
    "`sos backup create`": [(50, 1), (51, 1), (52, 1)],
    "`sos lifecycle pause` or `resume`": [(53, 1), (54, 1)],
    "`sos import`, the restore of a bucket": [(55, 1), (56, 1), (57, 1)],
    "An unfinished multipart upload, once one leader has seen all members upgraded for an hour": [
        (12, 4)
    ],
    "A transaction, a rename, `sos prove` without `--no-extensions`": [(110, 1), (37, 3)],
    "A change feed, a listener such as `mc watch`": [(80, 1), (81, 1), (82, 1), (83, 1), (31, 2)],
    "A webhook, a notification configuration": [(120, 1), (121, 1), (30, 4), (100, 1)],
    "`sos cluster set replicas`": [(84, 1), (86, 1), (87, 1), (91, 1), (92, 1), (95, 1), (7, 3)],
    "`sos cluster set repair-after`": [(85, 1)],
    "A user, group, role, managed policy, issuer or temporary credential": [(49, 1)],
    "A bucket policy that names users or roles, or uses their keys or variables": [(30, 5)],
    "An `arn:minio:` notification rule": [(30, 6), (100, 2)],
    "A webhook with a token, or with a name that starts with `_`": [(120, 2)],
    "`sos minio server` with a changed root password, or a former root user": [(42, 2)],
    "A snapshot, a history window": [(101, 1), (102, 1), (103, 1), (104, 1), (37, 4)],
    "A rollback, a fork, a snapshot schedule": [(105, 1), (106, 1), (107, 1), (108, 1), (109, 1)],
    "`sos task cancel`, a rollback or fork with `--keep-encryption`": [(25, 1), (106, 2)],
    "A rollback with object lock or lifecycle rules, or of a prefix with a history window": [
        (105, 2),
        (37, 5),
    ],
    "Tagging an object in a bucket with history, if a policy depends on tags": [(12, 11)],
    "Being the source of a mirror": [(122, 1), (123, 1)],
    "Any setting of erasure coding": [(tag, 1) for tag in range(111, 119)],
    "An import or a bucket restore whose policy names users or other accounts": [(30, 7)],
    "`sos mirror create`": [(tag, 1) for tag in (*range(13, 20), 24)],
    "`sos mirror create`, `promote`, `delete` or `set --access`, once every member supports it": [
        (tag, 2) for tag in (13, 14, 15)
    ],
    "`sos session delete`, MinIO's OpenID variables": [(49, 2)],
    "A trust policy with `:oaud`, `Bool` on a claim, or neither `sub` nor `groups`": [(49, 2)],
    "A policy with `ResourceAccount` or `s3:LocationConstraint`": [(30, 8), (49, 2)],
    "A policy with `jwt:groups` or `sts:DurationSeconds`, a user name with a space": [
        (10, 2),
        (30, 8),
        (45, 2),
        (49, 2),
    ],
    "An `sos:Admin` action, `SOSAdministrator`, `SOSOwnKeysAccess`, `SOSSnapshotReadAccess`": [
        (49, 2)
    ],
    "`sos issuer map`, or an issuer's internal URL, keys, plain HTTP or `azp`": [(49, 2)],
    "A new issuer without `--match-policy-names`": [(49, 3)],
    "A restore from a history window, a purge in the console": [(126, 1), (127, 1)],
    "A website configuration, also from a restore, import or promotion": [
        (26, 1),
        (30, 9),
        (15, 3),
    ],
    "An object with a website redirect, also a restored, imported or mirrored one": [
        (98, 1),
        (37, 7),
        (18, 2),
    ],
    "Dropping leading slashes, also after a conversion, restore, import or promotion": [
        (30, 10),
        (15, 4),
    ],
    "A conversion of MinIO's volume, or its cleanup": [(58, 1)],
    "`--access deploy`, `sos:DeployWebsite`": [(49, 3), (125, 1)],
    "A DeleteObjects with a `Size`, in MinIO mode": ["DeleteEntry.size_bytes"],
    "An object or a bucket default with `aws:kms`": [
        "Encryption.kms_label",
        "KmsLabel.WITHOUT_BUCKET_KEY",
        "KmsLabel.WITH_BUCKET_KEY",
    ],
    "TagResource, UntagResource, a policy with a recent action of AWS": [
        "PutBucketSetting.if_document"
    ],
    "**Undo** in the console, a transaction with `undo`": [(EXTENDED_TAG, LEVEL_TRUSTED_TIME)],
    "A notification rule for `ObjectCreated:Post` without `Put`": [
        (EXTENDED_TAG, LEVEL_SAFE_DEFAULTS)
    ],
    "`sos cluster raise-level`": [
        (12, 12),
        (12, 15),
        (12, 16),
        *((EXTENDED_TAG, level) for level in extended_levels()),
        (88, 1),
    ],
    "Setting a new erasure scheme, once every member supports the level": [
        (124, 1),
        (37, 6),
        (112, 2),
    ],
}
# These raise the level through the member list, which is not a command.
_MEMBER_CHANGES = {"Adding a storage node, `sos member demote`": LEVEL_TRANSACTIONS}
# The versions of RaiseLevel that no upgraded cluster proposes, and commands that await their level.
_NOT_AFTER_UPGRADES = [
    "DeleteBucket.keeps_events",
    "PutBucketSetting.keeps_events",
    "PutObject.is_form",
    "PutObjectAcl.is_correction",
    "TokenSeal.former_grants",
    "ClockJump.downtime_ms",
    "WrongDates.downtime_ms",
    (9, 5),
    (12, 3),
    *((12, version) for version in range(5, 11)),
    (12, 13),
    (12, 14),
    (15, 5),
    (27, 1),
    (28, 1),
    (29, 1),
    (51, 2),
    (59, 1),
    (97, 1),
    (119, 1),
    (122, 2),
]


def actions_by_level() -> list[tuple[int, str]]:
    """Return each action with the level that it activates, the highest level first."""
    members = declared_levels(Command)
    levels = COMMAND_REGISTRY.levels | members
    listed = set(_NOT_AFTER_UPGRADES).union(*_ACTIONS.values())
    newer = {
        (tag, version)
        for (tag, version), level in COMMAND_REGISTRY.levels.items()
        if level > _OLDEST_LEVEL and tag != EXTENDED_TAG
    }
    if unlisted := sorted(newer - listed):
        fail(f"scripts/_reference_levels.py needs an action for (tag, version) {unlisted}")
    if unlisted := sorted(members.keys() - listed):
        fail(f"scripts/_reference_levels.py needs an action for {unlisted}")
    rows = []
    for action, commands in _ACTIONS.items():
        rows += [(level, action) for level in {levels[command] for command in commands}]
    rows += [(level, action) for action, level in _MEMBER_CHANGES.items()]
    return sorted(rows, key=lambda row: -row[0])
