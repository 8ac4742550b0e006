"""The canned ACLs that give other accounts no access. Pure."""

from typing import Final

PRIVATE: Final = "private"
# These ACLs change nothing if the bucket's owner owns every object, so a bucket accepts them even
# with ACLs disabled.
NO_OP_ACLS: Final = frozenset({"", PRIVATE, "bucket-owner-full-control"})
# These ACLs grant nothing to anyone but the bucket's owner.
OWNER_ONLY_ACLS: Final = NO_OP_ACLS | {"bucket-owner-read"}
