"""Translates a bucket's protection for another cluster, name or owner.

A policy refers to accounts by number and to users and roles by unique id, and each cluster has its
own numbers and ids. A user of the same name in the target may be another person, so the translation
errs on the side of less access:

A restriction applies to the namesake in the target, even if that namesake is created later.

A grant keeps the source's number or id, and therefore matches nobody, until an administrator
confirms the namesake. The grant matches again if the policy returns to its original cluster.
"""

import json
from copy import replace

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import CANONICAL_ID, AccountId, BucketSetting, account_named
from sos.catalog.store.reading.row_reader import RowReader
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
    rewritten,
)
from sos.s3.access.policy.text import normalize_policy, serialize_policy, statements_of
from sos.s3.errors import S3Error
from sos.s3.protection.comparison import lacks_a_deny
from sos.s3.protection.description import in_cluster
from sos.s3.protection.guards import ANY_IDENTITY, with_guards, without_guards
from sos.s3.protection.named_policy import (
    ANY_NAME,
    UNCONFIRMED,
    NamedPolicy,
    renamed,
    without_name_condition,
)


def carry(
    rows: RowReader,
    source: BucketProtection,
    *,
    bucket: str,
    owner: AccountId,
    allows_namesakes: bool = False,
) -> BucketProtection:
    """Return ``source`` translated for ``bucket`` and ``owner`` in the cluster of ``rows``.

    ``allows_namesakes`` says that an administrator has confirmed the grants to namesakes.

    If a restriction cannot be translated, the result has no Allow and no ACL, because either could
    grant what the lost restriction denied.
    """
    documents = source.documents
    mapper = _Mapper(rows, source, owner, allows_namesakes=allows_namesakes)
    if stored := documents.get(BucketSetting.POLICY):
        documents[BucketSetting.POLICY] = mapper.policy(stored, bucket)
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
    """Return a stored policy with only its Deny statements, or None if no statement remains."""
    document = json.loads(stored)
    denies = [row for row in statements_of(document) if row["Effect"] == "Deny"]
    if denies == statements_of(document):
        return stored
    return serialize_policy(document | {"Statement": denies}) if denies else None


def closed_policy(bucket: str) -> bytes:
    """Return a policy that denies everything, to replace one that cannot be carried.

    The bucket's owner can still replace this policy.
    """
    arns = [f"{ARN_PREFIX}{bucket}", f"{ARN_PREFIX}{bucket}/*"]
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": arns}
    return serialize_policy({"Statement": [{"Sid": "PolicyNotCarried", **deny}]})


def stored_or_closed(text: bytes, bindings: dict[str, str], bucket: str) -> bytes:
    """Return the stored form of a rewritten policy, or ``closed_policy`` if it is not valid.

    A rewrite can make a valid policy invalid, for example by exceeding the size limit.
    """
    try:
        if not bindings:
            return normalize_policy(text, bucket, minio_compat=False)
        parse_bucket_policy(with_bindings(text, bindings), bucket)
    except S3Error:
        return closed_policy(bucket)
    return with_bindings(text, bindings)


class _Mapper:
    """Translates the references of one bucket, and collects the bindings and notes that they need.

    "Local" means the target cluster. A binding ties the ARN in a Principal to a unique id. The
    ``Notes`` record the names behind foreign ids, so that the policy can be carried again.
    """

    def __init__(
        self, rows: RowReader, source: BucketProtection, owner: AccountId, *, allows_namesakes: bool
    ) -> None:
        self._rows = rows
        self._formation = rows.formation()
        self._source = source
        self._old = NamedPolicy(source)
        self._owner_id = owner or self._formation.owner_id
        # A bucket that is carried several times remembers its first owner in a note.
        self._first_owner = self._old.notes.first_owner or source.owner_id
        self._former_owner_numbers = {number_in(source.owner_id), number_in(self._first_owner)} - {
            ""
        }
        self._allows_namesakes = allows_namesakes
        self._bindings: dict[str, str] = {}
        self._notes = Notes()

    def policy(self, stored: bytes, bucket: str) -> bytes:
        """Return the translated policy in its stored form."""
        old = self._old
        if old.error:
            return closed_policy(bucket)
        mapped = [rewritten(row, self._map) for row in with_guards(old.rows)]
        # An active guard is removed, unless it has been confirmed. A note then records the cluster
        # that the statement came from, and a later translation finds that note through the guard.
        if _note_key("", ANY_NAME) not in self._notes.originals:
            mapped = [without_name_condition(row) for row in mapped]
        if _note_key("", ANY_IDENTITY) not in self._notes.originals:
            mapped = without_guards(mapped)
        rows = [renamed(row, self._source.bucket, bucket) for row in mapped]
        text = split_bindings(stored)[1]
        if len(rows) > len(old.rows):  # The policy may have had a single statement, not a list.
            text = serialize_policy(json.loads(text) | {"Statement": rows})
        text = with_statements(text, rows)
        return stored_or_closed(text, self._notes.as_bindings() | self._bindings, bucket)

    def acl(self, acl: str) -> str:
        return CANONICAL_ID.sub(
            lambda found: self._map_grant(Reference(found[0], "", is_grant=True, is_in_deny=False)),
            acl,
        )

    def _map(self, reference: Reference) -> list[str]:
        """Return the values that replace ``reference`` in the translated policy."""
        first_number = number_in(self._first_owner)
        has_new_owner = self._local_id(first_number) not in (None, self._owner_id)
        if self._old.number(reference) and has_new_owner:
            self._notes.first_owner = self._first_owner
            self._note_account(first_number)
        return (
            [self._map_grant(reference)] if reference.is_grant else self._map_restriction(reference)
        )

    # --- accounts ---------------------------------------------------------------------------------
    def _local_id(self, number: str) -> str | None:
        """Return the local canonical id for an account number, or None if the account is unknown.

        An account's id is derived from its name, so the account does not have to exist yet.
        """
        if number in self._old.accounts:
            return account_named(self._formation, self._old.accounts[number][1])
        found = find_account(self._rows, number) if number else None
        return None if found is None else found or self._formation.owner_id

    def _local_equivalents(self, text: str) -> list[str]:
        """Return ``text`` rewritten for each local account that corresponds to its account.

        The account of the same name always corresponds. The new owner also corresponds if it
        replaces the account as the bucket's owner, or if ``text`` names a user or role of an
        unknown account.
        """
        number = number_in(text)
        local_id = self._local_id(number)
        forms = [] if local_id is None else [in_account(text, local_id)]
        is_with_first_owner = self._local_id(number_in(self._first_owner)) == self._owner_id
        is_replaced_owner = number in self._former_owner_numbers and not is_with_first_owner
        is_identity_of_unknown_account = bool(number) and local_id is None and "/" in text
        if is_replaced_owner or is_identity_of_unknown_account:
            forms.append(in_account(text, self._owner_id))
        return forms

    def _note_account(self, number: str, canonical_id: str | None = None) -> None:
        """Note a missing account's name, under ``canonical_id`` or else under its old id."""
        if number in self._old.accounts:
            old_id, name = self._old.accounts[number]
            if find_account(self._rows, canonical_id or old_id) is None:
                self._notes.accounts[canonical_id or old_id] = name

    def _is_local(self, text: str, unique_id: str) -> bool:
        """Whether this cluster has the referenced account or identity, not just a namesake."""
        if unique_id:
            return IdentityReader(self._rows).identity(unique_id) is not None
        if disabled := UNCONFIRMED.match(text):
            return disabled[1] == number_in(self._formation.owner_id)
        return not number_in(text) or find_account(self._rows, number_in(text)) is not None

    def _keep_untranslated(self, reference: Reference) -> str:
        """Return the text of ``reference``, and note the names that a later translation needs."""
        text = reference.text
        unique_id = self._old.unique_id(reference)
        self._note_account(self._old.number(reference))
        arn = self._old.identities.get(unique_id)
        if arn is not None and not self._is_local(text, unique_id):
            self._notes.identities[unique_id] = arn
        return self._bind(reference, text, unique_id)

    def _bind(self, reference: Reference, text: str, unique_id: str) -> str:
        """Bind the ARN of a user or role in a Principal to its unique id, and return ``text``.

        If no such identity exists, the ARN is bound to itself. No caller has an ARN as its unique
        id, so that binding matches nobody.
        """
        # An ARN has only one binding. If a grant and a restriction share the ARN, the grant's id
        # takes precedence, because the restriction also matches by name.
        may_bind = reference.is_grant or text not in self._bindings
        is_identity_principal = not reference.key and "/" in text
        if may_bind and is_identity_principal:
            self._bindings[text] = unique_id or unique_id_of(self._rows, text) or text
        return text

    # --- restrictions -----------------------------------------------------------------------------
    def _map_restriction(self, reference: Reference) -> list[str]:
        """Return values that restrict the namesakes of ``reference``, now and in the future."""
        old = self._old
        number = old.number(reference)
        subject = old.subject(reference)
        matches_by_name = reference.text in old.notes.names
        is_unmoved = self._source.owner_id == self._owner_id and self._is_local(
            reference.text, old.unique_id(reference)
        )
        if not number or (not matches_by_name and (is_unmoved or old.is_deleted(reference))):
            return [self._keep_untranslated(reference)]
        local_id = self._local_id(number)
        self._note_account(number, local_id)
        forms = self._local_equivalents(subject)
        if reference.key == USER_ID and names_of(subject):
            return self._map_restricted_user_id(reference, forms)
        # The identity may have been renamed, so also restrict the name in the policy's text.
        if matches_by_name:
            forms += self._local_equivalents(reference.text)
        for text in forms:
            self._bind(reference, text, "")
            if names := names_of(text):
                self._notes.names[text] = names[0]
        if local_id is None and number not in self._former_owner_numbers:
            forms.append(self._keep_untranslated(reference))
            # The account is unknown, so restrict this name in every account.
            if names := names_of(subject):
                self._notes.names[reference.text] = names[1]
        return forms

    def _map_restricted_user_id(self, reference: Reference, arns: list[str]) -> list[str]:
        """Translate a restriction on aws:userid, given the local ``arns`` of its identity.

        The result has the ids of the namesakes that exist. A namesake that is created later has no
        id yet, so the old value stays, with a note that makes it match by name.
        """
        self._notes.names[reference.text] = " ".join(names_of(arn)[0] for arn in arns)
        old_id = self._old.unique_id(reference)
        new_ids = filter(None, (unique_id_of(self._rows, arn) for arn in arns))
        return [
            self._keep_untranslated(reference),
            *(reference.text.replace(old_id, new) for new in new_ids),
        ]

    # --- grants -----------------------------------------------------------------------------------
    def _map_grant(self, reference: Reference) -> str:
        """Return the value for a grant, which matches a namesake only after a confirmation."""
        text = reference.text
        unique_id = self._old.unique_id(reference)
        is_owner = (
            not unique_id
            and "/" not in text
            and self._old.number(reference) in self._former_owner_numbers
        )
        # A grant to the old owner's account passes to the new owner without a confirmation. A
        # condition in an Allow is the exception: it would grant access to each user of the account.
        if is_owner and (reference.is_in_deny or not reference.key):
            return in_account(text, self._owner_id)
        note = _note_key(unique_id, text)
        # If this grant was confirmed in an earlier move, and the policy has now returned to the
        # cluster of the original grant, restore the original.
        if original := self._old.notes.originals.get(note):
            original_id, _, original_text = original.partition(" ")
            if self._is_local(original_text, original_id):
                return self._bind(reference, UNCONFIRMED.sub("", original_text), original_id)
            self._notes.originals[note] = original
        # A name without an account would match in every cluster. The prefix disables it, and
        # identifies the cluster in which it is valid.
        if _is_bare_name(reference):
            text = f"unconfirmed:{number_in(self._source.root_id)}:{text}"
        if self._is_local(text, unique_id):
            return self._bind(reference, UNCONFIRMED.sub("", text), unique_id)
        if self._allows_namesakes and (namesake := self._namesake(reference)):
            new_text, new_id = namesake
            self._notes.originals[_note_key(new_id, new_text)] = _note_key(unique_id, text)
            return self._bind(reference, new_text, new_id)
        return self._keep_untranslated(reference._replace(text=text))

    def _namesake(self, reference: Reference) -> tuple[str, str] | None:
        """Return the policy value and the unique id of the local namesake, or None without one."""
        subject = self._old.subject(reference)
        old_id = self._old.unique_id(reference)
        if self._old.is_deleted(reference):
            return None
        if not old_id and not self._old.number(reference):
            return subject, ""
        needs_id = old_id or (not reference.key and names_of(subject))
        for text in self._local_equivalents(subject):
            if not needs_id and self._is_local(text, ""):
                return text, ""
            if needs_id and (new_id := unique_id_of(self._rows, text)):
                return reference.text.replace(old_id, new_id) if reference.key else text, new_id
        return None


def _note_key(unique_id: str, text: str) -> str:
    """Return the form in which ``Notes.originals`` stores a grant."""
    return f"{unique_id} {text}"


def _is_bare_name(reference: Reference) -> bool:
    """Whether a reference selects users or roles by name alone, without an account number."""
    text = reference.text
    if UNCONFIRMED.match(text) or "${" in text or text.endswith((":user/*", ":role/*")):
        return False
    return text != "*" if reference.key == USER_NAME else "/" in text and not number_in(text)
