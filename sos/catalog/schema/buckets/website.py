"""The stored website configuration of a bucket, and the commands that change it. Pure."""

from functools import lru_cache
from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema.fields import BucketName
from sos.catalog.schema.later_fields import document_codec
from sos.catalog.schema.model import AccessKeyId
from sos.catalog.schema.snapshots.history import SnapshotName


class Redirect(NamedTuple):
    """Where a visitor is sent. A part that is not given comes from the request."""

    host: str = ""
    protocol: str = ""
    status: int = 0  # 0 means the default, which is 301.
    key: str | None = None  # Replaces the whole key.
    key_prefix: str | None = None  # Replaces the rule's prefix.


class RoutingRule(NamedTuple):
    """Redirects the keys under ``prefix``. With ``error_status``, only after that error."""

    redirect: Redirect
    prefix: str | None = None
    error_status: int = 0


class Pin(NamedTuple):
    """Identifies a snapshot, so that a copy of the bucket never serves another of that name."""

    name: str
    number: int = 0  # A copied setting has 0, which matches no snapshot.


class Website(NamedTuple):
    """A website has either ``index_suffix`` or ``redirect_all``."""

    index_suffix: str = ""
    error_key: str = ""
    fallback_key: str = ""  # Answers for a missing key, with status 200.
    redirect_all: Redirect | None = None
    rules: tuple[RoutingRule, ...] = ()
    pin: Pin | None = None

    @property
    def redirects_everything(self) -> bool:
        has_general_rule = any(not (rule.prefix or rule.error_status) for rule in self.rules)
        return self.redirect_all is not None or has_general_rule


class SetWebsite(Struct, frozen=True, kw_only=True):
    """Replace or remove a bucket's website. A new pin gets its number in apply."""

    access_key: AccessKeyId
    bucket: BucketName
    website: Website | None
    keeps_pin: bool = False  # Also refuses the removal of a pinned website.
    keeps_fallback: bool = False
    is_snapshot_missing: bool = False  # The pin gets no number, so the website is off.
    access_epoch: int = 0


class DeployWebsite(Struct, frozen=True, kw_only=True):
    """Pin a running website to an earlier release, or to a snapshot of the present."""

    access_key: AccessKeyId
    bucket: BucketName
    snapshot: SnapshotName
    access_epoch: int = 0


_WEBSITE: Final = document_codec(Website)


def pack_website(website: Website) -> bytes:
    assert _WEBSITE.encode is not None
    return pack(_WEBSITE.encode(website))


@lru_cache(maxsize=256)
def unpack_website(stored: bytes) -> Website:
    """Raises: PackingError."""
    try:
        website: Website = _WEBSITE.decode(unpack(stored))
    except (ValueError, TypeError, LookupError) as error:
        raise PackingError("not a valid website configuration") from error
    return website


def with_own_pin(copied: bytes, own: bytes, *, since: int = 0) -> bytes:
    """Give a copied, pinned configuration the pin that the receiving bucket has in ``own``.

    The copied pin matches no snapshot, so it would turn a working site off. The own pin counts
    only if its snapshot's number is above ``since``.
    """
    site = unpack_website(copied)
    pin = unpack_website(own).pin
    if site.pin and pin and pin.number > since:
        return pack_website(site._replace(pin=pin))
    return copied
