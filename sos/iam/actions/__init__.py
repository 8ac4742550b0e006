"""The IAM actions. Importing this package declares all of them in ``ACTIONS``."""

from sos.iam.actions import (  # noqa: F401
    absent,
    attachments,
    bucket_access,
    groups,
    identities,
    keys,
    minio,
    minio_import,
    policies,
    providers,
    roles,
    seals,
)
from sos.iam.declaration import ACTIONS

__all__ = ["ACTIONS"]
