"""The rule that one grant cannot combine several buckets with several prefixes. Pure."""

from collections.abc import Iterable


def check_pairs(buckets: Iterable[str], prefixes: Iterable[str]) -> None:
    """Raise ValueError if the lists could be meant as pairs, but would grant every combination."""
    if len(set(buckets)) > 1 and len(set(prefixes)) > 1:
        raise ValueError(
            "several buckets together with several prefixes would grant every prefix in every "
            "bucket: create a key for each bucket, or give a user, group or role one bucket at a "
            "time, as in `sos user add-access NAME --access LEVEL --bucket BUCKET --prefix PREFIX`"
        )
