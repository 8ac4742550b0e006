"""The actions for roles and their trust policies. Pure."""

from copy import replace
from typing import Annotated

from msgspec import Meta

from sos.iam.actions.identities import add_identity, identity_result
from sos.iam.declaration import ROLE, On, action
from sos.iam.scope import Scope, policy_errors
from sos.s3.access.policy.binding import bind_trust_policy
from sos.s3.access.policy.ineffective import refuse_mistakes
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.parser import parse_policy
from sos.shared.iam_results import Identity
from sos.shared.iam_shapes import Name, NewName, Path, Single, Tags, Text

_SessionSeconds = Annotated[int, Meta(ge=3600, le=12 * 3600)]


@action("CreateRole", On.IDENTITY, ROLE)
def create_role(
    scope: Scope,
    *,
    name: NewName,
    assume_role_policy_document: str,
    path: Path = "/",
    description: Text = "",
    max_session_duration: _SessionSeconds = 3600,
    tags: Tags = (),
) -> Single[Identity]:
    """Create a role without permissions."""
    add_identity(scope, ROLE, name, path, tags)
    update_trust_policy(scope, name=name, policy_document=assume_role_policy_document)
    update_role(
        scope, name=name, description=description, max_session_duration=max_session_duration
    )
    return get_role(scope, name=name)


@action("GetRole", On.IDENTITY, ROLE)
def get_role(scope: Scope, *, name: Name) -> Single[Identity]:
    """Return a role with its trust policy."""
    return identity_result(scope, scope.identity(ROLE, name))


@action("UpdateRole", On.IDENTITY, ROLE)
def update_role(
    scope: Scope,
    *,
    name: Name,
    description: Text | None = None,
    max_session_duration: _SessionSeconds | None = None,
) -> None:
    """Change a role's description, or the longest duration of its new sessions."""
    role = scope.identity(ROLE, name)
    if description is not None:
        role = replace(role, description=description)
    scope.draft.put(replace(role, max_session_s=max_session_duration or role.max_session_s))


@action("UpdateRoleDescription", On.IDENTITY, ROLE)
def update_role_description(scope: Scope, *, name: Name, description: Text) -> Single[Identity]:
    """Change a role's description."""
    update_role(scope, name=name, description=description)
    return get_role(scope, name=name)


@action("UpdateAssumeRolePolicy", On.IDENTITY, ROLE)
def update_trust_policy(scope: Scope, *, name: Name, policy_document: str) -> None:
    """Replace a role's trust policy. The users, roles and providers that it names must exist."""
    role = scope.identity(ROLE, name)
    with policy_errors():
        trust_policy = bind_trust_policy(scope.view, policy_document)
        refuse_mistakes(
            parse_policy(trust_policy, PolicyKind.TRUST), trust_policy, role.trust_policy
        )
    scope.draft.put(replace(role, trust_policy=trust_policy))
