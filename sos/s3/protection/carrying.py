"""Translates a bucket's protection for another cluster, name or owner.

A reference that restricts maps to the same name in the target, whether or not that exists yet. A
reference that grants keeps the source's number or id until an administrator confirms the namesake.
It matches nobody meanwhile, and matches again when the policy returns to its own cluster.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import TYPE_CHECKING

from sos.base.features import LEVEL_MIRRORS
from sos.catalog.rules.identity_reader import IdentityReader
from sos.catalog.schema.buckets.bucket_aspects import SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import CANONICAL_ID, AccountId, BucketSetting, account_named
from sos.s3.access.policy.binding import find_account, unique_id_of, with_statements
from sos.s3.access.policy.model import ARN_PREFIX
from sos.s3.access.policy.namesakes import names_of
from sos.s3.access.policy.notes import Notes
from sos.s3.access.policy.parser import parse_bucket_policy, split_bindings, with_bindings
from sos.s3.access.policy.references import (
    USER_ID,
    USER_NAME,
    Reference,
    in_account,
    number_in,
    references,
    rewritten,
)
from sos.s3.access.policy.text import normalize_policy, serialize_policy, statements_of
from sos.s3.errors import S3Error
from sos.s3.protection.comparison import lacks_a_deny
from sos.s3.protection.description import in_cluster
from sos.s3.protection.named_policy import (
    ANY_NAME,
    UNCONFIRMED,
    NamedPolicy,
    renamed,
    with_name_condition,
    without_name_condition,
)

if TYPE_CHECKING:
    from sos.catalog.store.row_reader import RowReader


def carry(
    rows: RowReader,
    source: BucketProtection,
    *,
    bucket: str,
    owner: AccountId,
    allows_namesakes: bool = False,
    has_level: bool = True,
) -> BucketProtection:
    """Return ``source`` as the cluster of ``rows`` would have it for ``bucket``.

    Without ``has_level`` the policy gets no notes, so it restricts only the users that exist.
    If a restriction cannot be mapped, the result has no Allow and no ACL.
    """
    documents = source.documents
    mapper = _Mapper(rows, source, owner, allows_namesakes=allows_namesakes)
    if stored := documents.get(BucketSetting.POLICY):
        documents[BucketSetting.POLICY] = mapper.policy(stored, bucket, has_level=has_level)
    if acl := documents.get(BucketSetting.ACL):
        documents[BucketSetting.ACL] = mapper.acl(acl.decode()).encode()
    carried = replace(source.with_documents(documents), bucket=bucket, unknown=())
    carried = in_cluster(rows, carried, owner)
    if not stored or not lacks_a_deny(source, carried):
        return carried
    denies = without_allows(documents[BucketSetting.POLICY])
    private = {**documents, BucketSetting.POLICY: denies, BucketSetting.ACL: None}
    return in_cluster(rows, carried.with_documents(private), owner)


def without_allows(stored: bytes) -> bytes | None:
    document = json.loads(stored)
    denies = [row for row in statements_of(document) if row["Effect"] == "Deny"]
    if denies == statements_of(document):
        return stored
    return serialize_policy(document | {"Statement": denies}) if denies else None


def unmapped(source: BucketProtection, target: BucketProtection) -> BucketProtection:
    """Only rename ``source``, for a node of release 0.6.0. Unknown accounts count as foreign."""
    documents = {
        each: data
        for each, data in source.documents.items()
        if SETTINGS[each].level <= LEVEL_MIRRORS
    }
    policy = NamedPolicy(source)
    if policy.rows:
        rows = [renamed(row, source.bucket, target.bucket) for row in policy.rows]
        documents[BucketSetting.POLICY] = with_statements(documents[BucketSetting.POLICY], rows)
    local = {"", number_in(target.root_id), number_in(target.owner_id)}
    # That release checks the accounts in a Principal, but neither bound users nor conditions.
    unchecked = [each for each in references(policy.rows) if each.key or "/" in each.text]
    foreign = [(each.text, each.is_grant) for each in unchecked if policy.number(each) not in local]
    return replace(
        source.with_documents(documents),
        bucket=target.bucket,
        accounts=target.accounts,
        inactive=tuple(foreign),
    )


def closed_policy(bucket: str) -> bytes:
    """Return the stand-in for a policy that cannot be evaluated. The owner can replace it."""
    arns = [f"{ARN_PREFIX}{bucket}", f"{ARN_PREFIX}{bucket}/*"]
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": arns}
    return serialize_policy({"Statement": [{"Sid": "PolicyNotCarried", **deny}]})


def stored_or_closed(text: bytes, bindings: dict[str, str], bucket: str) -> bytes:
    """Return the stored form of a rewritten policy, or ``closed_policy`` if it exceeds a limit."""
    try:
        if not bindings:
            return normalize_policy(text, bucket, minio_compat=False)
        parse_bucket_policy(with_bindings(text, bindings), bucket)
    except S3Error:
        return closed_policy(bucket)
    return with_bindings(text, bindings)


class _Mapper:
    """Maps the references of one bucket, and collects the bindings and notes that they need."""

    def __init__(
        self, rows: RowReader, source: BucketProtection, owner: AccountId, *, allows_namesakes: bool
    ) -> None:
        self._rows = rows
        self._formation = rows.formation()
        self._source = source
        self._old = NamedPolicy(source)
        self._owner_id = owner or self._formation.owner_id
        self._first_owner = self._old.notes.first_owner or source.owner_id
        self._owners = {number_in(source.owner_id), number_in(self._first_owner)} - {""}
        self._allows_namesakes = allows_namesakes
        self._bindings: dict[str, str] = {}
        self._notes = Notes()

    def policy(self, stored: bytes, bucket: str, *, has_level: bool) -> bytes:
        old = self._old
        if old.error:
            return closed_policy(bucket)
        mapped = [rewritten(with_name_condition(row), self._map) for row in old.rows]
        # A confirmed condition stays, because its note says where the grant is at home.
        if f" {ANY_NAME}" not in self._notes.originals:
            mapped = [without_name_condition(row) for row in mapped]
        rows = [renamed(row, self._source.bucket, bucket) for row in mapped]
        text = with_statements(split_bindings(stored)[1], rows)
        notes = self._notes.as_bindings() if has_level else {}
        return stored_or_closed(text, notes | self._bindings, bucket)

    def acl(self, acl: str) -> str:
        return CANONICAL_ID.sub(
            lambda found: self._grant(Reference(found[0], "", is_grant=True, is_in_deny=False)), acl
        )

    def _map(self, reference: Reference) -> list[str]:
        first = number_in(self._first_owner)
        if self._old.number(reference) and self._local_id(first) not in (None, self._owner_id):
            self._notes.first_owner = self._first_owner
            self._note_account(first)
        return [self._grant(reference)] if reference.is_grant else self._restrict(reference)

    # --- accounts ---------------------------------------------------------------------------------
    def _local_id(self, number: str) -> str | None:
        """Return the id that the account has or will have here, or None if its name is unknown."""
        if number in self._old.accounts:
            return account_named(self._formation, self._old.accounts[number][1])
        found = find_account(self._rows, number) if number else None
        return None if found is None else found or self._formation.owner_id

    def _local_forms(self, text: str) -> list[str]:
        """Return ``text`` for the account of its name, and for the owner if that took its place."""
        number = number_in(text)
        local_id = self._local_id(number)
        forms = [] if local_id is None else [in_account(text, local_id)]
        is_first_owner = self._local_id(number_in(self._first_owner)) == self._owner_id
        is_replaced = number in self._owners and not is_first_owner
        if is_replaced or (number and local_id is None and "/" in text):
            forms.append(in_account(text, self._owner_id))
        return forms

    def _note_account(self, number: str, canonical_id: str | None = None) -> None:
        """Keep the name of an account that the cluster lacks, for its old id or the given one."""
        if number in self._old.accounts:
            old_id, name = self._old.accounts[number]
            if find_account(self._rows, canonical_id or old_id) is None:
                self._notes.accounts[canonical_id or old_id] = name

    def _is_local(self, text: str, unique_id: str) -> bool:
        """Whether the very account, user or role of a reference is in this cluster."""
        if unique_id:
            return IdentityReader(self._rows).identity(unique_id) is not None
        if disabled := UNCONFIRMED.match(text):
            return disabled[1] == number_in(self._formation.owner_id)
        return not number_in(text) or find_account(self._rows, number_in(text)) is not None

    def _keep(self, reference: Reference) -> str:
        """Leave ``reference`` as it is, with the names that a later mapping needs."""
        text = reference.text
        unique_id = self._old.unique_id(reference)
        self._note_account(self._old.number(reference))
        arn = self._old.identities.get(unique_id)
        if arn is not None and not self._is_local(text, unique_id):
            self._notes.identities[unique_id] = arn
        return self._bind(reference, text, unique_id)

    def _bind(self, reference: Reference, text: str, unique_id: str) -> str:
        """Bind a principal. An ARN without an identity is bound to itself, which no caller is."""
        # A restriction that shares its ARN with a grant matches by name, so the grant's id wins.
        is_free = reference.is_grant or text not in self._bindings
        if is_free and not reference.key and "/" in text:
            self._bindings[text] = unique_id or unique_id_of(self._rows, text) or text
        return text

    # --- restrictions -----------------------------------------------------------------------------
    def _restrict(self, reference: Reference) -> list[str]:
        old = self._old
        number = old.number(reference)
        subject = old.subject(reference)
        is_by_name = reference.text in old.notes.names
        is_unmoved = self._source.owner_id == self._owner_id and self._is_local(
            reference.text, old.unique_id(reference)
        )
        if not number or (not is_by_name and (is_unmoved or old.is_deleted(reference))):
            return [self._keep(reference)]
        local_id = self._local_id(number)
        self._note_account(number, local_id)
        forms = self._local_forms(subject)
        if reference.key == USER_ID and names_of(subject):
            return self._restrict_id(reference, forms)
        if is_by_name:  # The restriction also covers the name that a renamed user had.
            forms += self._local_forms(reference.text)
        for text in forms:
            self._bind(reference, text, "")
            if names := names_of(text):
                self._notes.names[text] = names[0]
        if local_id is None and number not in self._owners:
            forms.append(self._keep(reference))
            if names := names_of(subject):  # The account is unknown, so every namesake is meant.
                self._notes.names[reference.text] = names[1]
        return forms

    def _restrict_id(self, reference: Reference, arns: list[str]) -> list[str]:
        """Map a value of aws:userid. A later namesake has no id yet, so the old value stays."""
        self._notes.names[reference.text] = " ".join(names_of(arn)[0] for arn in arns)
        old_id = self._old.unique_id(reference)
        new_ids = filter(None, (unique_id_of(self._rows, arn) for arn in arns))
        return [self._keep(reference), *(reference.text.replace(old_id, new) for new in new_ids)]

    # --- grants -----------------------------------------------------------------------------------
    def _grant(self, reference: Reference) -> str:
        text = reference.text
        unique_id = self._old.unique_id(reference)
        is_owner = not unique_id and "/" not in text and self._old.number(reference) in self._owners
        # A condition of an Allow would grant access to each user of the account.
        if is_owner and (reference.is_in_deny or not reference.key):
            return in_account(text, self._owner_id)
        note = f"{unique_id} {text}"
        if original := self._old.notes.originals.get(note):
            original_id, _, original_text = original.partition(" ")
            if self._is_local(original_text, original_id):
                return self._bind(reference, UNCONFIRMED.sub("", original_text), original_id)
            self._notes.originals[note] = original
        if _is_bare_name(reference):
            text = f"unconfirmed:{number_in(self._source.root_id)}:{text}"
        if self._is_local(text, unique_id):
            return self._bind(reference, UNCONFIRMED.sub("", text), unique_id)
        if self._allows_namesakes and (namesake := self._namesake(reference)):
            new_text, new_id = namesake
            self._notes.originals[f"{new_id} {new_text}"] = f"{unique_id} {text}"
            return self._bind(reference, new_text, new_id)
        return self._keep(reference._replace(text=text))

    def _namesake(self, reference: Reference) -> tuple[str, str] | None:
        """Return the text and the unique id for the namesake, if that exists."""
        subject = self._old.subject(reference)
        old_id = self._old.unique_id(reference)
        if self._old.is_deleted(reference):
            return None
        if not old_id and not self._old.number(reference):
            return subject, ""
        needs_id = old_id or (not reference.key and names_of(subject))
        for text in self._local_forms(subject):
            if not needs_id and self._is_local(text, ""):
                return text, ""
            if needs_id and (new_id := unique_id_of(self._rows, text)):
                return reference.text.replace(old_id, new_id) if reference.key else text, new_id
        return None


def _is_bare_name(reference: Reference) -> bool:
    """Whether a condition selects users or roles by a name that every cluster can have."""
    text = reference.text
    if UNCONFIRMED.match(text) or "${" in text or text.endswith((":user/*", ":role/*")):
        return False
    return text != "*" if reference.key == USER_NAME else "/" in text and not number_in(text)
