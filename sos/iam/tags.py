"""Shows and changes the tags of an IAM entity. Pure."""

from collections.abc import Iterable

from sos.iam.errors import InvalidInput, LimitExceeded
from sos.shared.iam_shapes import (
    TAGS_MAX,
    Tag,
    Tags,
)

StoredTags = tuple[tuple[str, str], ...]


def shown_tags(stored: StoredTags) -> list[Tag]:
    return [Tag(key, value) for key, value in stored]


def without_tags(stored: StoredTags, keys: Iterable[str]) -> StoredTags:
    removed = {key.lower() for key in keys}
    return tuple((key, value) for key, value in stored if key.lower() not in removed)


def with_tags(stored: StoredTags, tags: Tags) -> StoredTags:
    """Add or replace tags. Keys ignore case, as condition keys do."""
    keys = {tag.key.lower() for tag in tags}
    if len(keys) < len(tags):
        raise InvalidInput(message="Two tags have the same key. Tag keys ignore case.")
    if any(key.startswith("aws:") for key in keys):
        raise InvalidInput(message="Tag keys that begin with aws: are reserved.")
    merged = (*without_tags(stored, keys), *((tag.key, tag.value) for tag in tags))
    if len(merged) > TAGS_MAX:
        raise LimitExceeded(message=f"An entity has at most {TAGS_MAX} tags.")
    return merged
