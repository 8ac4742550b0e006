"""Lists the policies that a catalog holds, of every kind. Pure."""

from collections.abc import Iterator

from msgspec import Struct

from sos.catalog.rules.view import CatalogView, Rows
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import AccountId, BucketSetting
from sos.catalog.schema.security.identity_tables import ACCESS_KEYS, IDENTITIES, POLICIES
from sos.catalog.schema.tables import Table


class StoredPolicy(Struct, frozen=True):
    """A policy in its stored form. An example of ``title`` is "the policy p of the user ann"."""

    title: str
    account: AccountId
    text: str
    bucket: str = ""  # Set for a bucket policy.
    is_trust: bool = False


def bucket_policies(view: CatalogView) -> Iterator[StoredPolicy]:
    for row in view.scan_rows(keys.BUCKET, keys.BUCKET):
        bucket = records.decode_bucket(*row)
        if text := view.setting(bucket.bucket_id, BucketSetting.POLICY):
            title = f"the policy of the bucket {bucket.name}"
            yield StoredPolicy(title, bucket.owner, text.decode(), bucket.name)


def identity_policies(view: Rows, word: str) -> Iterator[StoredPolicy]:
    """Yield the managed, inline, trust and key policies that may contain ``word``."""
    for policy in mentioning(view, POLICIES, word):
        yield StoredPolicy(f"the policy {policy.name}", policy.account, policy.document)
    for record in mentioning(view, IDENTITIES, word):
        holder = f"the {record.kind.name.lower()} {record.name}"
        for name, document in record.inline_policies:
            yield StoredPolicy(f"the policy {name} of {holder}", record.account, document)
        if trust := record.trust_policy:
            yield StoredPolicy(
                f"the trust policy of {holder}", record.account, trust, is_trust=True
            )
    for key in mentioning(view, ACCESS_KEYS, word):
        if key.policy and key.enabled:
            yield StoredPolicy(f"the policy of the key {key.access_key}", key.account, key.policy)


def mentioning[Record](view: Rows, table: Table[str, Record], *words: str) -> Iterator[Record]:
    """Decode only the rows that may contain one of ``words``, in any case."""
    wanted = [b"\\u00", *(word.lower().encode() for word in words)]  # An escape can spell a word.
    for row_key, stored in view.scan_rows(table.prefix, table.prefix):
        text = bytes(stored).lower()
        if any(word in text for word in wanted):
            yield table.decode(row_key, stored)
