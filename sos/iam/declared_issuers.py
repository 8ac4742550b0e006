"""Keeps the OIDC providers in line with the issuers that a node's environment variables declare.

A tag marks each such provider, and holds its declared address. Other providers are never changed.
"""

from collections.abc import Sequence
from copy import replace
from typing import Final

from sos.catalog.schema.security.identities import ProviderRecord, SignInSettings
from sos.catalog.schema.security.master_keys import plain_secret
from sos.config.model import ISSUER_TAG, DeclaredIssuer
from sos.iam.actions import minio, providers
from sos.iam.errors import EntityAlreadyExists, InvalidInput
from sos.iam.scope import Scope
from sos.s3.access.reports.sign_on_groups import EVERYONE
from sos.shared.oidc import issuer_url

_NO_CLAIM: Final = "(none)"
_URL_BYTES_MAX: Final = 255


def withdraw_others(scope: Scope, wanted: Sequence[DeclaredIssuer]) -> None:
    """Refuse the tokens of issuers that are no longer declared."""
    declared = _declared(scope)
    for address in declared.keys() - {issuer_url(issuer.config_url) for issuer in wanted}:
        scope.draft.put(replace(declared[address], sign_in=None, audiences=()))


def declare(scope: Scope, wanted: DeclaredIssuer, public_url: str = "") -> ProviderRecord:
    """Store an issuer. ``public_url`` is its own name, once that is known. Raises: S3Error."""
    address = issuer_url(wanted.config_url)
    record = _provider(scope, address, issuer_url(public_url))
    for name, document in minio.CANNED_POLICIES.items():  # A claim can name only stored policies.
        if scope.find_policy_named(name) is None:
            minio.put_policy(scope, policy_name=name, policy_document=document)
    grants = {group: ids for group, ids in record.grants if group != EVERYONE}
    found = [minio.find_policy(scope, name) for name in wanted.role_policies]
    ids = tuple(policy.unique_id for policy in found if policy and policy.path == "/")
    # Grant all of the policies or none, because a missing policy could contain a Deny.
    if ids and len(ids) == len(found):
        grants[EVERYONE] = ids
    former_client = record.sign_in.client_id if record.sign_in else None
    record = replace(
        record,
        audiences=(
            wanted.client_id,
            *(audience for audience in record.audiences if audience != former_client),
        ),
        sign_in=_sign_in(scope, wanted, record.sign_in),
        tags=tuple((dict(record.tags) | {ISSUER_TAG: address}).items()),
        internal_url="" if address == record.url else address,
        allows_http=address.startswith("http://"),
        accepts_azp=True,
        grants=tuple(sorted(grants.items())),
    )
    providers.store_provider(scope, record)
    return record


def _declared(scope: Scope) -> dict[str, ProviderRecord]:
    return {
        url: provider
        for provider in scope.draft.providers()
        if (url := dict(provider.tags).get(ISSUER_TAG))
    }


def _provider(scope: Scope, address: str, public_url: str) -> ProviderRecord:
    """Return the provider record to update, which survives a change of address or name."""
    own = _declared(scope).get(address)
    url = public_url or (own.url if own else address)
    if len(url) > _URL_BYTES_MAX:
        raise InvalidInput(message=f"An issuer's URL has at most {_URL_BYTES_MAX} characters.")
    named = scope.draft.provider_named(url)
    if named and ISSUER_TAG not in dict(named.tags):
        raise EntityAlreadyExists(message=f"{url} keeps the settings that `sos issuer` gave it.")
    if own and named and own != named:
        scope.draft.delete(own)
    return replace(named or own or providers.new_provider(scope, url), url=url)


def _sign_in(scope: Scope, wanted: DeclaredIssuer, old: SignInSettings | None) -> SignInSettings:
    secret = wanted.client_secret.encode()
    wrapped = old.client_secret if old else None
    if wrapped is None or plain_secret(wrapped, scope.master_keys) != secret:
        wrapped = scope.draft.wrap(secret, scope.master_keys) if secret else None
    return SignInSettings(
        client_id=wanted.client_id,
        client_secret=wrapped,
        scopes=wanted.scopes,
        policy_claim=_NO_CLAIM if wanted.role_policies else wanted.policy_claim,
        display_name=wanted.display_name,
    )
