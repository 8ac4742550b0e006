"""Sample records of the identity tables."""

from copy import replace

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.schema.commands import (
    PutBucketSetting,
    RaiseLevel,
    RevokeAccessKey,
    RotateRootKey,
    SetKeyLimits,
)
from sos.catalog.schema.model import AccessKeyRecord, BucketSetting
from sos.catalog.schema.security.identities import (
    ChangeIdentities,
    DeletedRow,
    FormerGrant,
    IdentityKind,
    IdentityRecord,
    PolicyRecord,
    PolicyVersion,
    ProviderRecord,
    SeenRows,
    SignInSettings,
    TokenSeal,
)
from sos.catalog.schema.security.identity_tables import IDENTITIES
from sos.catalog.schema.security.signers import identity_id


def identity(name, kind=IdentityKind.USER, **fields):
    fields = {"unique_id": f"id-{name}", "account": "", **fields}
    return IdentityRecord(name=name, kind=kind, created_ms=1, **fields)


POLICY = PolicyRecord(
    unique_id="id-policy",
    account="",
    name="policy",
    created_ms=1,
    versions=(PolicyVersion(number=1, document="{}", created_ms=1),),
)
GROUP = identity("staff", IdentityKind.GROUP, attached_policies=(POLICY.unique_id,))
USER = identity("ann", groups=(GROUP.unique_id,), inline_policies=(("own", "{}"),))
ROLE = identity("deploy", IdentityKind.ROLE, trust_policy="{}", tags=(("team", "web"),))
KEY = AccessKeyRecord(
    access_key="ANN",
    secret_key="hidden-key",
    root=False,
    enabled=True,
    created_ms=1,
    user=USER.unique_id,
)
PROVIDER = ProviderRecord(
    unique_id="id-provider",
    url="https://issuer.example",
    created_ms=1,
    audiences=("sos",),
    sign_in=SignInSettings(client_id="console", client_secret=WrappedKey("", b"hidden-client")),
)
PROVIDER_WITH_OPTIONS = replace(
    PROVIDER, internal_url="http://id", keys="{}", allows_http=True, grants=(("/a b", ("id",)),)
)
NEW_PROVIDER = replace(PROVIDER, matches_policy_names=False, has_level_20_defaults=True)
SEAL = TokenSeal(number=1, secret=WrappedKey("", b"hidden-seal"), created_ms=1)
SEAL_AFTER_UNMAPPING = replace(
    SEAL, former_grants=(FormerGrant("id-provider", "staff", ("read-only",), 3),)
)
RECORDS = (POLICY, GROUP, USER, ROLE, KEY, PROVIDER, SEAL)

ELEVENTH_COMMANDS = {
    "raise_level_11": RaiseLevel(level=11),
    "reuse_root_key_id": RotateRootKey(
        access_key="ROOTKEY", secret_key="new", created_ms=5, replaces="ROOTKEY", reuses_id=True
    ),
    "policy_with_bindings": PutBucketSetting(
        access_key="ROOTKEY",
        bucket="bucket",
        setting=BucketSetting.POLICY,
        document=b'{"Bindings":{}}',
    ),
    "policy_with_notes": PutBucketSetting(
        access_key="ROOTKEY",
        bucket="bucket",
        setting=BucketSetting.POLICY,
        document=b'{"Bindings":{"!',
    ),
    "policy_on_groups": PutBucketSetting(
        access_key="ROOTKEY",
        bucket="bucket",
        setting=BucketSetting.POLICY,
        document=b'{"Bindings":{},"JWT:\\u0067roups" :1}',
    ),
    "revoke_key_with_space": RevokeAccessKey(access_key="my app"),
    "limit_key_with_space": SetKeyLimits(
        access_key="my app",
        revision=1,
        name="ci",
        read_only=False,
        objects_only=True,
        buckets=(),
        prefixes=(),
    ),
    "key_with_space": ChangeIdentities(
        access_key="ROOTKEY", keys=(replace(KEY, access_key="my app"),)
    ),
    "issuer_options": ChangeIdentities(access_key="ROOTKEY", providers=(PROVIDER_WITH_OPTIONS,)),
    "unmapped_group": ChangeIdentities(access_key="ROOTKEY", seals=(SEAL_AFTER_UNMAPPING,)),
    "new_issuer": ChangeIdentities(access_key="ROOTKEY", providers=(NEW_PROVIDER,)),
    "change_identities": ChangeIdentities(
        access_key=identity_id("", KEY, [USER, ROLE], 3),
        seen=(SeenRows(IDENTITIES.row_key("a"), IDENTITIES.row_key("b"), bytes(16)),),
        identities=(USER, GROUP, ROLE),
        policies=(POLICY,),
        providers=(PROVIDER,),
        seals=(SEAL,),
        keys=(KEY,),
        deleted=(DeletedRow(IDENTITIES.prefix, "id-bob"),),
    ),
}
