"""An administrator who grants and revokes access in turn, and records who may do what.

Each grant deletes all identities, and creates them again with the same names and access key id.
"""

import json
from copy import replace
from random import Random
from typing import Final, NamedTuple

from sos.base.features import LEVEL_IDENTITIES
from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.schema.results import Done
from sos.catalog.schema.security.identities import PolicyVersion
from sos.catalog.schema.security.signers import operator_id
from sos.s3.auth.session_token import KEY_ENTROPY_BYTES, SessionClaims, SessionKind, seal_token
from sos.shared.signer import Credentials
from tests.support.samples.identities import (
    GROUP,
    KEY,
    POLICY,
    PROVIDER,
    ROLE,
    SEAL,
    USER,
    identity,
)

_NEVER_MS: Final = 1 << 50
# This user's description is the number of the last step, so that no step is applied twice.
_COUNTER: Final = identity("counter", description="0")
_OF_USER: Final = {"key", "session"}
_OF_ROLE: Final = {"role", "web"}
# The kinds of credentials that each revocation ends.
REVOCATIONS: Final = {
    "leave_group": _OF_USER,
    "detach_from_group": _OF_USER,
    "detach_from_role": _OF_ROLE,
    "edit_policy": _OF_USER | _OF_ROLE,
    "deactivate_key": _OF_USER | {"role"},
    "replace_secret": _OF_USER | {"role"},
    "delete_user": _OF_USER | {"role"},
    "delete_role": _OF_ROLE,
    "delete_issuer": {"web"},
    "delete_seal": _OF_ROLE | {"session"},
}


class Grant(NamedTuple):
    """Credentials, and the steps after which they have access."""

    kind: str
    credentials: Credentials
    steps: set[int]


def _versions(action):
    statement = {"Effect": "Allow", "Action": action, "Resource": "*"}
    document = json.dumps({"Version": "2012-10-17", "Statement": statement})
    return (PolicyVersion(number=1, document=document, created_ms=1),)


class Administrator:
    """Odd steps grant access, and even steps revoke some of it."""

    def __init__(self, world):
        self.grants: list[Grant] = []
        self.begun = 0  # The last step that may have been applied.
        self.acknowledged = 0
        self._world = world
        self._draw = Random(f"{world.seed}/administrator")
        self._revocations = self._draw.sample(list(REVOCATIONS), len(REVOCATIONS))

    def describe(self, step):
        return "grant" if step % 2 else self._revocations[step // 2 % len(REVOCATIONS)]

    async def take_step(self, gateway):
        """Make the next change, or repeat one whose outcome is unknown."""
        session, step = gateway.cases.sessions.internal(), self.acknowledged + 1
        if session.peek(lambda view: view.level()) < LEVEL_IDENTITIES:
            return
        wrapper = gateway.parts.master_keys
        command = await session.read(lambda view: self._command(view, step, wrapper))
        self.begun = step
        if command is not None and await session.propose(command) != Done():
            return
        if step % 2:
            self._issue(step, await session.read(lambda view: view.access_key(KEY.access_key)))
        self.acknowledged = step
        self._world.count(f"access_{self.describe(step)}")

    def _command(self, view, step, wrapper):
        draft = IdentityDraft(view)
        if int((draft.identity(_COUNTER.unique_id) or _COUNTER).description) >= step:
            return None
        draft.put(replace(_COUNTER, description=str(step)))
        if step % 2:
            _grant(draft, step, wrapper)
        else:
            _revoke(draft, self.describe(step), step - 1, wrapper)
        return draft.command(operator_id(""))

    def _issue(self, step, key):
        def session(kind, **fields):
            claims = SessionClaims(
                kind=kind, account="", issued_ms=1, expires_ms=_NEVER_MS, name="job", **fields
            )
            return seal_token(claims, b"seal", self._draw.randbytes(KEY_ENTROPY_BYTES))

        parent = {"parent_key": key.access_key, "parent_incarnation": key.incarnation}
        role = {"role_id": f"role{step}"}
        issued = {
            "key": Credentials(key.access_key, f"secret{step}"),
            "session": session(SessionKind.KEY, **parent),
            "role": session(SessionKind.ROLE, **parent, **role),
            "web": session(SessionKind.WEB_IDENTITY, provider_id=f"issuer{step}", **role),
        }
        ended = REVOCATIONS[self.describe(step + 1)]
        for kind, credentials in issued.items():
            steps = {step} if kind in ended else {step, step + 1}
            self.grants.append(Grant(kind, credentials, steps))


def _records(step):
    """Return the user, group, role, policy and issuer that a step creates."""
    attached = (f"policy{step}",)
    return (
        replace(USER, unique_id=f"user{step}", groups=(f"group{step}",), inline_policies=()),
        replace(GROUP, unique_id=f"group{step}", attached_policies=attached),
        replace(ROLE, unique_id=f"role{step}", attached_policies=attached),
        replace(POLICY, unique_id=f"policy{step}", versions=_versions("s3:*")),
        replace(PROVIDER, unique_id=f"issuer{step}", sign_in=None),
    )


def _grant(draft, step, wrapper):
    for old, new in zip(_records(step - 2), _records(step), strict=True):
        draft.delete(old)
        draft.put(new)
    draft.put(draft.with_secret(replace(KEY, user=f"user{step}"), f"secret{step}", wrapper))
    draft.put(replace(SEAL, secret=draft.wrap(b"seal", wrapper)))


def _revoke(draft, revocation, granted, wrapper):
    user, group, role, policy, issuer = _records(granted)
    key = draft.access_key(KEY.access_key)
    change, record = {
        "leave_group": (draft.put, replace(user, groups=())),
        "detach_from_group": (draft.put, replace(group, attached_policies=())),
        "detach_from_role": (draft.put, replace(role, attached_policies=())),
        "edit_policy": (draft.put, replace(policy, versions=_versions("s3:GetBucketTagging"))),
        "deactivate_key": (draft.put, replace(key, active=False)),
        "replace_secret": (draft.put, draft.with_secret(key, "another", wrapper)),
        "delete_user": (draft.delete, user),
        "delete_role": (draft.delete, role),
        "delete_issuer": (draft.delete, issuer),
        "delete_seal": (draft.delete, SEAL),
    }[revocation]
    change(record)
