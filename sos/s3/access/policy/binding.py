"""Binds the users, roles and OIDC providers that a policy names to their unique ids. Pure.

A deleted name that is created again has another id, so it inherits nothing. As at AWS, the policy
then shows the old id in place of the ARN, and cannot be stored again until that is replaced.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Final

from sos.catalog.rules.identity_reader import IdentityReader
from sos.catalog.schema.identities import IdentityKind
from sos.catalog.schema.model import CANONICAL_ID, AccountId, account_number
from sos.s3.access.policy.model import Policy, PolicyKind, split_arn
from sos.s3.access.policy.parser import parse_policy, split_bindings, with_bindings
from sos.s3.access.policy.text import refuse_bindings, serialize_policy, statements_of
from sos.s3.errors import MalformedPolicy

if TYPE_CHECKING:
    from sos.catalog.store.views import View

_ACCOUNT_NUMBER: Final = re.compile(r"[0-9]{12}")


def bind_trust_policy(view: View, text: str) -> str:
    """Validate a trust policy, and return its stored form.

    Raises: PolicyTooLarge, MalformedPolicy.
    """
    data = text.encode(errors="surrogatepass")
    refuse_bindings(data)
    return bind_principals(view, data, parse_policy(data, PolicyKind.TRUST)).decode()


def bind_principals(view: View, data: bytes, policy: Policy) -> bytes:
    """Check that the principals of ``policy`` exist, and add their bindings to its ``data``.

    A policy from a backup keeps the bindings that it has. Raises: MalformedPolicy.
    """
    kept, text = split_bindings(data)
    bindings = dict(kept or {})
    for name in sorted(policy.principals.difference(bindings.values())):
        is_arn = name.startswith("arn:")
        found = unique_id_of(view, name) if is_arn else find_account(view, name)
        if found is None:
            raise MalformedPolicy(message=f"Invalid principal in policy: {name} does not exist")
        if is_arn:
            bindings[name] = found
    return with_bindings(text, bindings) if bindings else data


def shown_policy(view: View, stored: str) -> str:
    """Return a stored policy as its author wrote it, but for principals renamed or deleted."""
    bindings, text = split_bindings(stored.encode())
    changed = {
        arn: _current_name(view, arn, unique_id)
        for arn, unique_id in (bindings or {}).items()
        if unique_id_of(view, arn) != unique_id
    }
    return with_principals_replaced(text, changed).decode()


def with_principals_replaced(text: bytes, changed: dict[str, str]) -> bytes:
    """Return the policy ``text``, with each principal that ``changed`` maps replaced."""
    if not changed:
        return text
    document = json.loads(text)
    for statement in statements_of(document):
        principal = statement.get("Principal") or statement["NotPrincipal"]
        if principal != "*":
            principal |= {field: _replaced(given, changed) for field, given in principal.items()}
    return serialize_policy(document)


def _replaced(given: object, changed: dict[str, str]) -> object:
    if isinstance(given, list):
        return [changed.get(str(each), each) for each in given]
    return changed.get(str(given), given)


def find_account(view: View, name: str) -> AccountId | None:
    """Return the account with this canonical id or number, where "" is the root account."""
    root = AccountId(view.formation().owner_id)
    if name in ("", root, account_number(root)):
        return AccountId("")
    number = account_number(AccountId(name)) if CANONICAL_ID.fullmatch(name) else name
    record = view.account(number) if _ACCOUNT_NUMBER.fullmatch(number) else None
    return record.account if record is not None and name in (record.account, number) else None


def unique_id_of(view: View, arn: str) -> str | None:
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
    path, _, name = f"/{name}".rpartition("/")
    record = reader.identity_named(account, IdentityKind[kind.upper()], name)
    return record.unique_id if record is not None and record.path == f"{path}/" else None


def _current_name(view: View, arn: str, unique_id: str) -> str:
    record = IdentityReader(view).identity(unique_id)
    return unique_id if record is None else f"{arn.partition('/')[0]}{record.path}{record.name}"
