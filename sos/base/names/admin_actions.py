"""The policy actions that let a user administer the cluster or deploy a website. Pure."""

from enum import StrEnum
from typing import Final

ADMINISTRATOR_POLICY: Final = "SOSAdministrator"  # the built-in policy that allows all of them


class Admin(StrEnum):
    """An action that admin routes require. Only its full name in an Allow grants it."""

    IDENTITIES = "sos:AdminIdentities"  # Its holder can grant every other right.
    BUCKETS = "sos:AdminBuckets"
    MIRRORS = "sos:AdminMirrors"
    CLUSTER = "sos:AdminCluster"


ADMIN_ACTIONS: Final = frozenset(action.lower() for action in Admin)  # as policies compare them
DEPLOY_WEBSITE: Final = "sos:deploywebsite"
# No wildcard grants these actions, and a bucket policy cannot name them.
EXPLICIT_ACTIONS: Final = ADMIN_ACTIONS | {DEPLOY_WEBSITE}
