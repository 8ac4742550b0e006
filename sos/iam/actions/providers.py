"""The actions for OpenID Connect providers, which all accounts share. None contacts the issuer."""

from copy import replace
from typing import Annotated, Final

from msgspec import Meta

from sos.base.limits import KIB
from sos.base.text.validation import text_form
from sos.catalog.schema.security.identities import ProviderRecord, SignInSettings
from sos.iam.declaration import On, action
from sos.iam.errors import EntityAlreadyExists, InvalidInput, LimitExceeded, NoSuchEntity
from sos.iam.former_grants import record_former_grants
from sos.iam.oidc.issuers import Issuer, check_issuer
from sos.iam.scope import Scope
from sos.iam.tags import shown_tags, with_tags, without_tags
from sos.s3.access.reports.sign_on_groups import (
    POLICIES_MAX,
    describe_rights,
    policies_for,
    policy_names,
)
from sos.shared.iam_results import Grant, MappingEffect, NewProvider, Options, Provider, SignIn
from sos.shared.iam_shapes import (
    Arn,
    Page,
    Paging,
    Single,
    Tag,
    TagKeys,
    Tags,
    Text,
    Word,
    date_of,
    single,
)
from sos.shared.oidc import issuer_url

PROVIDERS_MAX: Final = 100
AUDIENCES_MAX: Final = 100
MAPPED_GROUPS_MAX: Final = 200

_Thumbprint = Annotated[str, text_form("[0-9A-Fa-f]{40}", "40 hexadecimal digits")]
_Thumbprints = Annotated[tuple[_Thumbprint, ...], Meta(max_length=5)]


def store_provider(scope: Scope, record: ProviderRecord) -> None:
    audiences = tuple(dict.fromkeys(record.audiences))
    if len(audiences) > AUDIENCES_MAX:
        raise LimitExceeded(message=f"A provider has at most {AUDIENCES_MAX} client ids.")
    try:
        check_issuer(Issuer.of(record))
    except ValueError as error:
        raise InvalidInput(message=str(error)) from error
    record_former_grants(scope, record)
    scope.draft.put(replace(record, audiences=audiences))


def new_provider(scope: Scope, url: str, *, matches_policy_names: bool = True) -> ProviderRecord:
    """Return a provider, which by default matches policy names as MinIO's variables require."""
    return ProviderRecord(
        unique_id=scope.new_id("AOPA"),
        url=url,
        created_ms=scope.now_ms,
        matches_policy_names=matches_policy_names,
        has_level_20_defaults=True,
    )


@action("CreateOpenIDConnectProvider", On.ROOT_ONLY)
def create_provider(
    scope: Scope,
    *,
    url: Word,
    client_id_list: tuple[Word, ...] = (),
    thumbprint_list: _Thumbprints = (),
    tags: Tags = (),
    allow_http: bool = False,
    match_policy_names: bool = False,
) -> NewProvider:
    """Register an issuer, and the audiences that its tokens may have."""
    record = replace(
        new_provider(scope, issuer_url(url), matches_policy_names=match_policy_names),
        allows_http=allow_http,
        audiences=client_id_list,
        thumbprints=thumbprint_list,
        tags=with_tags((), tags),
    )
    if scope.draft.provider_named(record.url) is not None:
        raise EntityAlreadyExists(message=f"The provider {record.name} already exists.")
    if len(scope.draft.providers()) >= PROVIDERS_MAX:
        raise LimitExceeded(message=f"A cluster has at most {PROVIDERS_MAX} providers.")
    store_provider(scope, record)
    return NewProvider(scope.arn_of(record), shown_tags(record.tags))


@action("GetOpenIDConnectProvider", On.PROVIDER)
def get_provider(scope: Scope, *, provider_arn: Arn) -> Provider:
    """Return a provider. The operator also gets the settings that AWS does not have."""
    record = scope.provider(provider_arn)
    sign_in = None
    if scope.is_operator and (stored := record.sign_in):
        sign_in = SignIn(stored.client_id, stored.scopes, stored.policy_claim, stored.display_name)
    options = Options(record.internal_url, record.keys, record.allows_http, record.accepts_azp)
    grants = [_shown_grant(scope, record, group, ids) for group, ids in record.grants]
    # AWS omits the scheme. Terraform cannot parse that with a port, and would replace the provider.
    has_port = ":" in record.name.partition("/")[0]
    return Provider(
        url=record.url if scope.is_operator or has_port else record.name,
        client_id_list=record.audiences,
        thumbprint_list=record.thumbprints,
        create_date=date_of(record.created_ms),
        tags=shown_tags(record.tags),
        certificate=(record.ca_certificate or None) if scope.is_operator else None,
        sign_in=sign_in,
        options=options if scope.is_operator else None,
        sign_in_policies=grants if scope.is_operator else None,
        match_policy_names=record.matches_policy_names if scope.is_operator else None,
        chooses_scopes=record.has_level_20_defaults if scope.is_operator else None,
    )


def _shown_grant(scope: Scope, record: ProviderRecord, group: str, ids: tuple[str, ...]) -> Grant:
    granted = policies_for(scope.draft, record, [group])
    others = [reason for policy_id, reason in granted.items() if policy_id not in ids]
    return Grant(group, list(policy_names(scope.draft, ids).values()), others or None)


@action("ListOpenIDConnectProviders", On.ANYTHING)
def list_providers(scope: Scope) -> Single[list[Single[str]]]:
    """List the ARNs of all providers."""
    arns = [single("Arn", scope.arn_of(record)) for record in scope.draft.providers()]
    return single("OpenIDConnectProviderList", arns)


@action("DeleteOpenIDConnectProvider", On.ROOT_ONLY)
def delete_provider(scope: Scope, *, provider_arn: Arn) -> None:
    """Delete a provider, which ends its sessions."""
    scope.draft.delete(scope.provider(provider_arn))


@action("AddClientIDToOpenIDConnectProvider", On.ROOT_ONLY)
def add_audience(scope: Scope, *, provider_arn: Arn, client_id: Word) -> None:
    """Accept tokens with another audience."""
    record = scope.provider(provider_arn)
    store_provider(scope, replace(record, audiences=(*record.audiences, client_id)))


@action("RemoveClientIDFromOpenIDConnectProvider", On.ROOT_ONLY)
def remove_audience(scope: Scope, *, provider_arn: Arn, client_id: Word) -> None:
    """Stop accepting tokens with an audience."""
    record = scope.provider(provider_arn)
    audiences = tuple(other for other in record.audiences if other != client_id)
    store_provider(scope, replace(record, audiences=audiences))


@action("UpdateOpenIDConnectProviderThumbprint", On.ROOT_ONLY)
def set_thumbprints(scope: Scope, *, provider_arn: Arn, thumbprint_list: _Thumbprints) -> None:
    """Replace a provider's thumbprints, which never make a certificate trusted."""
    store_provider(scope, replace(scope.provider(provider_arn), thumbprints=thumbprint_list))


@action("TagOpenIDConnectProvider", On.ROOT_ONLY)
def tag_provider(scope: Scope, *, provider_arn: Arn, tags: Tags) -> None:
    """Add or replace tags of a provider."""
    record = scope.provider(provider_arn)
    store_provider(scope, replace(record, tags=with_tags(record.tags, tags)))


@action("UntagOpenIDConnectProvider", On.ROOT_ONLY)
def untag_provider(scope: Scope, *, provider_arn: Arn, tag_keys: TagKeys) -> None:
    """Remove tags from a provider."""
    record = scope.provider(provider_arn)
    store_provider(scope, replace(record, tags=without_tags(record.tags, tag_keys)))


@action("ListOpenIDConnectProviderTags", On.PROVIDER)
def list_provider_tags(scope: Scope, paging: Paging, *, provider_arn: Arn) -> Page[Tag]:
    """List a provider's tags."""
    return paging.page("Tags", shown_tags(scope.provider(provider_arn).tags), lambda tag: tag.key)


# --- for the operator -----------------------------------------------------------------------------
@action("SetOpenIDConnectProviderCertificate", On.OPERATOR_ONLY)
def set_certificate(
    scope: Scope, *, provider_arn: Arn, certificate: Annotated[str, Meta(max_length=32 * KIB)]
) -> None:
    """Set the issuer's CA certificate, in PEM format. An empty one selects the system's CAs."""
    store_provider(scope, replace(scope.provider(provider_arn), ca_certificate=certificate))


@action("SetOpenIDConnectProviderOptions", On.OPERATOR_ONLY)
def set_options(
    scope: Scope,
    *,
    provider_arn: Arn,
    internal_url: Text | None = None,
    keys: Annotated[str, Meta(max_length=32 * KIB)] | None = None,
    allow_http: bool | None = None,
    accept_azp: bool | None = None,
    match_policy_names: bool | None = None,
) -> None:
    """Change how nodes reach an issuer and check its tokens. An empty text clears its option."""
    old = scope.provider(provider_arn)
    new = replace(
        old,
        internal_url=old.internal_url if internal_url is None else issuer_url(internal_url),
        keys=old.keys if keys is None else keys,
        allows_http=old.allows_http if allow_http is None else allow_http,
        accepts_azp=old.accepts_azp if accept_azp is None else accept_azp,
    )
    if match_policy_names is not None:
        new = replace(new, matches_policy_names=match_policy_names)
    store_provider(scope, new)


@action("SetSignInPolicies", On.OPERATOR_ONLY)
def set_sign_in_policies(
    scope: Scope,
    *,
    provider_arn: Arn,
    group: Text,
    policy_names: Annotated[tuple[Arn, ...], Meta(max_length=POLICIES_MAX)],
) -> MappingEffect:
    """Replace the policies of an issuer's group. The empty group stands for everyone."""
    if scope.account:
        raise InvalidInput(message="People sign in to the root account, so use its policies.")
    record = scope.provider(provider_arn)
    grants = dict(record.grants)
    if policy_names:
        grants[group] = tuple(sorted({scope.policy(name).unique_id for name in policy_names}))
    elif grants.pop(group, None) is None:
        rights = describe_rights(scope.draft, record, group)
        raise NoSuchEntity(message=f"No policy is mapped to {group or 'everyone'}: {rights}.")
    if len(grants) > MAPPED_GROUPS_MAX:
        raise LimitExceeded(message=f"An issuer has at most {MAPPED_GROUPS_MAX} mapped groups.")
    record = replace(record, grants=tuple(sorted(grants.items())))
    store_provider(scope, record)
    return MappingEffect(describe_rights(scope.draft, record, group))


@action("EnableSignIn", On.OPERATOR_ONLY)
def enable_sign_in(
    scope: Scope,
    *,
    provider_arn: Arn,
    client_id: Word = "",
    client_secret: Text = "",
    scopes: Annotated[tuple[Word, ...], Meta(max_length=20)] = (),
    policy_claim: Word = "",
    display_name: Text | None = None,
) -> None:
    """Let people sign in through a provider. With `ClientID`, this replaces earlier settings."""
    record = scope.provider(provider_arn)
    base = SignInSettings(client_id=client_id) if client_id else record.sign_in
    if base is None:
        raise InvalidInput(message="Sign-in through this provider is off, so give ClientID.")
    secret = scope.draft.wrap(client_secret.encode(), scope.master_keys) if client_secret else None
    settings = replace(
        base,
        client_secret=secret or base.client_secret,
        scopes=scopes or base.scopes,
        policy_claim=policy_claim or base.policy_claim,
        display_name=base.display_name if display_name is None else display_name,
    )
    store_provider(scope, replace(record, sign_in=settings))


@action("DisableSignIn", On.OPERATOR_ONLY)
def disable_sign_in(scope: Scope, *, provider_arn: Arn) -> None:
    """Remove a provider's sign-in settings."""
    store_provider(scope, replace(scope.provider(provider_arn), sign_in=None))
