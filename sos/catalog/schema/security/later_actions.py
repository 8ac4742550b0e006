"""AWS's actions on buckets and objects that a policy may name only from feature level 21. Pure.

An older node cannot parse such a policy. A wildcard that matches only these actions stays invalid,
because the level of a policy follows from the names in it. The names are in lower case.
"""

from typing import Final

# Every release accepts these in an identity or session policy, but not in a bucket policy.
_RELEASED_ON_BUCKETS: Final = (
    *("s3:getbucketabac", "s3:putbucketabac", "s3:pausereplication"),
    *("s3:listtagsforresource", "s3:tagresource", "s3:untagresource"),
    "s3:updatebucketmetadatainventorytableconfiguration",
    "s3:updatebucketmetadatajournaltableconfiguration",
)
_RELEASED_ON_OBJECTS: Final = ("s3:updateobjectencryption",)

LATER_BUCKET_ACTIONS: Final = (
    *_RELEASED_ON_BUCKETS,
    *("s3:getbucketdefaultstorageclass", "s3:putbucketdefaultstorageclass"),
    "s3:updatebucketmetadataannotationtableconfiguration",
)
LATER_OBJECT_ACTIONS: Final = (
    *_RELEASED_ON_OBJECTS,
    *("s3:getobjectannotation", "s3:putobjectannotation", "s3:deleteobjectannotation"),
    *("s3:listobjectannotations", "s3:getincompleteupload"),
)
_ALL: Final = frozenset({*LATER_BUCKET_ACTIONS, *LATER_OBJECT_ACTIONS})
NEW_ACTIONS: Final = _ALL.difference(_RELEASED_ON_BUCKETS, _RELEASED_ON_OBJECTS)


def names_later_action(statement: dict[str, object]) -> bool:
    """Whether an unchecked statement has an action that older nodes refuse in its policy."""
    later = _ALL if "Principal" in statement or "NotPrincipal" in statement else NEW_ACTIONS
    named = statement.get("Action", statement.get("NotAction"))
    actions = named if isinstance(named, list) else [named]
    return any(isinstance(action, str) and action.lower() in later for action in actions)
