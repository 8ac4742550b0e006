"""Reads sentences on rights, such as "list, read in photos, logs/2026/*", as a person would."""

import re
from enum import IntEnum
from fnmatch import fnmatchcase

from tests.support.rights.probes import ABILITIES

_REST = re.compile(r"(?:all|other) buckets(?: of account \S+)?")


class Claim(IntEnum):
    """What a report says about one request."""

    NO = 0
    PARTLY = 1
    YES = 2


class BucketClaims:
    """What a report says about one holder in one bucket."""

    def __init__(self):
        self._entries = []

    def add(self, words, prefix):
        for word in ABILITIES if words == "everything" else words.split(", "):
            claim = Claim.PARTLY if word.endswith(" (partly)") else Claim.YES
            self._entries.append((word.removesuffix(" (partly)"), prefix, claim))

    def about(self, ability, key):
        found = (
            claim
            for word, prefix, claim in self._entries
            if word == ability and key.startswith(prefix)
        )
        return max(found, default=Claim.NO)


def in_row(may):
    """Read a row of `sos bucket show`, such as "list, read; write in uploads/*"."""
    claims = BucketClaims()
    for part in may.split("; "):
        words, _, place = part.partition(" in ")
        claims.add(words, place.removesuffix("*"))
    return claims


def in_lines(lines, bucket, account):
    """Read the lines of a holder in ``account``. A bucket's name overrides a pattern for it."""
    by_name = {}
    for line in lines:
        words, _, places = line.partition(" in ")
        for place in places.split(", ") if places else ():
            name, _, prefix = ("*" if _REST.fullmatch(place) else place).partition("/")
            by_name.setdefault(name, BucketClaims()).add(words, prefix.removesuffix("*"))
    names = [name for name in by_name if fnmatchcase(bucket.name, name)]
    if bucket.account != account:  # A pattern stands for the account's own buckets.
        names = [name for name in names if name == bucket.name]
    return by_name[max(names, key=len)] if names else BucketClaims()
