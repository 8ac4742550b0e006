"""Binds the users, roles and OIDC providers that a policy names to their unique ids. Pure.

A deleted name that is created again has another id, so it inherits nothing. As at AWS, the policy
then shows the old id in place of the ARN, and cannot be stored again until that is replaced.

A policy from another cluster can name principals that this cluster lacks. It shows their ARNs, and
keeps its meaning when it is stored again.

A stored policy can start with the field ``Bindings``, which maps ARNs to unique ids. Clients can
neither send nor see it. A bucket policy without the field is parsed without variables, users or
roles. Keys that start with ``!`` are the notes of ``namesakes``.
"""

import json
import re
from typing import TYPE_CHECKING, Final

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import CANONICAL_ID, CARRIED_POLICY_START, AccountId, account_number
from sos.catalog.schema.security.identities import IdentityKind
from sos.s3.access.policy.model import Policy, PolicyKind, split_arn
from sos.s3.access.policy.notes import Notes, aws_audience_note
from sos.s3.access.policy.parser import parse_policy, split_bindings, with_bindings
from sos.s3.access.policy.references import Reference, Row, number_in, references, rewritten
from sos.s3.access.policy.text import refuse_bindings, serialize_policy, statements_of
from sos.s3.errors import MalformedPolicy

if TYPE_CHECKING:
    from sos.catalog.store.reading.row_reader import RowReader

_ACCOUNT_NUMBER: Final = re.compile(r"[0-9]{12}")


def bind_trust_policy(view: RowReader, text: str) -> str:
    """Validate a trust policy, and return its stored form.

    Raises: PolicyTooLarge, MalformedPolicy.
    """
    data = text.encode(errors="surrogatepass")
    refuse_bindings(data)
    policy = parse_policy(data, PolicyKind.TRUST)
    if any(key.endswith(":oaud") for key in policy.condition_keys):
        data = with_bindings(data, aws_audience_note())
    return bind_principals(view, data, policy).decode()


def bind_principals(
    view: RowReader, data: bytes, policy: Policy, previous: bytes | None = None
) -> bytes:
    """Check that the principals of ``policy`` exist, and add their bindings to its ``data``.

    A policy from a backup keeps the bindings that it has. A principal of the bucket's ``previous``
    policy that came from another cluster need not exist. Raises: MalformedPolicy.
    """
    kept, text = split_bindings(data)
    notes, carried = _inherited(text, previous) if previous else ({}, {})
    bindings = dict(kept or {})
    for name in sorted(policy.principals.difference(bindings.values())):
        is_arn = name.startswith("arn:")
        found = unique_id_of(view, name) if is_arn else find_account(view, name)
        if found is None and name not in carried:
            raise MalformedPolicy(message=f"Invalid principal in policy: {name} does not exist")
        if is_arn:
            bindings[name] = found or carried[name]
    if not (notes or bindings):
        return data
    return with_bindings(text, notes | bindings)


def _inherited(text: bytes, previous: bytes) -> tuple[dict[str, str], dict[str, str]]:
    """Return the notes that ``text`` inherits, and the ids of its carried principals."""
    bindings = split_bindings(previous)[0] or {}
    old, new = (
        set(references(statements_of(json.loads(document)))) for document in (previous, text)
    )
    same = {reference.text for reference in old & new} - {"*"}
    kept = Notes.among(bindings) if same else Notes()
    kept.names = {reference: names for reference, names in kept.names.items() if reference in same}
    notes = kept.as_bindings()
    carried = {}
    for name in same.difference(reference.text for reference in new - old if reference.is_grant):
        if "/" not in name:
            carried[name if CANONICAL_ID.fullmatch(name) else number_in(name)] = name
        elif name in bindings and (notes or bindings[name] == name):
            carried[name] = bindings[name]
    return notes, carried


def shown_policy(view: RowReader, stored: str) -> str:
    """Return a stored policy as its author wrote it, except for renamed or deleted principals."""
    kept, text = split_bindings(stored.encode())
    bindings = kept or {}
    by_name = Notes.among(bindings).names
    is_carried = stored.encode().startswith(CARRIED_POLICY_START)

    def shown(reference: Reference) -> list[str]:
        arn = reference.text
        unique_id = bindings.get(arn, arn)
        if reference.key or unique_id == arn or unique_id_of(view, arn) == unique_id:
            return [arn]
        if is_carried and find_account(view, number_in(arn)) is None:
            return [arn]
        current = _current_name(view, arn, unique_id)
        if reference.is_grant or arn not in by_name:
            return [current]
        return [arn] if current == unique_id else [arn, current]

    document = json.loads(text)
    rows = [rewritten(row, shown) for row in statements_of(document)]
    return with_statements(text, rows).decode()


def with_statements(text: bytes, rows: list[Row]) -> bytes:
    """Return the policy ``text`` with the statements ``rows``.

    If they are equal, keep its layout.
    """
    document = json.loads(text)
    if rows == statements_of(document):
        return text
    is_list = isinstance(document["Statement"], list)
    return serialize_policy(document | {"Statement": rows if is_list else rows[0]})


def find_account(view: RowReader, name: str) -> AccountId | None:
    """Return the account with this canonical id or number, where "" is the root account."""
    root = AccountId(view.formation().owner_id)
    if name in ("", root, account_number(root)):
        return AccountId("")
    number = account_number(AccountId(name)) if CANONICAL_ID.fullmatch(name) else name
    record = view.account(number) if _ACCOUNT_NUMBER.fullmatch(number) else None
    return record.account if record is not None and name in (record.account, number) else None


def unique_id_of(view: RowReader, arn: str) -> str | None:
    """Return the id of the user, role or OIDC provider with this ARN."""
    scope, resource = split_arn(arn)
    account = find_account(view, scope.rpartition(":")[2])
    if account is None:
        return None
    kind, _, name = resource.partition("/")
    reader = IdentityReader(view)
    if kind == "oidc-provider":
        name = name.rstrip("/")
        provider = reader.provider_named(name) or reader.provider_named(f"{name}/")
        return None if provider is None else provider.unique_id
    if kind.upper() not in IdentityKind.__members__:  # Another cluster can send any ARN.
        return None
    path, _, name = f"/{name}".rpartition("/")
    record = reader.identity_named(account, IdentityKind[kind.upper()], name)
    return record.unique_id if record is not None and record.path == f"{path}/" else None


def _current_name(view: RowReader, arn: str, unique_id: str) -> str:
    record = IdentityReader(view).identity(unique_id)
    return unique_id if record is None else f"{arn.partition('/')[0]}{record.path}{record.name}"
