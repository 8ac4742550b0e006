"""Answers about kinds of credentials that SOS does not have. Pure.

Terraform looks for each of them before it deletes a user or a role.
"""

from typing import Literal

from sos.catalog.schema.security.identities import IdentityKind
from sos.iam.declaration import ROLE, USER, On, action
from sos.iam.errors import NoSuchEntity
from sos.iam.scope import Scope
from sos.shared.iam_shapes import Name, Page, Paging, page_of


def _declare_empty_listing(action_name: str, kind: IdentityKind, element: str) -> None:
    @action(action_name, On.IDENTITY, kind)
    def list_nothing(scope: Scope, paging: Paging, *, name: Name = "") -> Page[str]:
        """Return an empty list."""
        scope.identity(kind, name)
        return page_of(element, [], None)


_declare_empty_listing("ListSSHPublicKeys", USER, "SSHPublicKeys")
_declare_empty_listing("ListMFADevices", USER, "MFADevices")
_declare_empty_listing("ListSigningCertificates", USER, "Certificates")
_declare_empty_listing("ListServiceSpecificCredentials", USER, "ServiceSpecificCredentials")
_declare_empty_listing("ListInstanceProfilesForRole", ROLE, "InstanceProfiles")


@action("ListVirtualMFADevices", On.ANYTHING)
def list_virtual_devices(
    scope: Scope,
    paging: Paging,
    *,
    assignment_status: Literal["Assigned", "Unassigned", "Any"] = "Any",
) -> Page[str]:
    """Return an empty list."""
    return page_of("VirtualMFADevices", [], None)


@action("DeleteLoginProfile", On.IDENTITY, USER)
@action("GetLoginProfile", On.IDENTITY, USER)
def login_profile(scope: Scope, *, name: Name = "") -> None:
    """Answer `NoSuchEntity`, because users have no passwords."""
    raise NoSuchEntity(message=f"The user {scope.identity(USER, name).name} has no login profile.")
