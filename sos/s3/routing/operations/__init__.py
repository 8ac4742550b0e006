"""The S3 operations, one module for each feature. Pure.

Each module holds, for each of its operations, a frozen struct with the parsed request, the
parser and the declaration (``routing.declaration``). Read ``tagging`` first: it is the shortest.
The package re-exports every module, so that importing it declares all operations.
"""

from sos.s3.routing.operations.acl import *  # noqa: F403
from sos.s3.routing.operations.bucket import *  # noqa: F403
from sos.s3.routing.operations.bucket_config import *  # noqa: F403
from sos.s3.routing.operations.bucket_snapshots import *  # noqa: F403
from sos.s3.routing.operations.changes import *  # noqa: F403
from sos.s3.routing.operations.common import *  # noqa: F403
from sos.s3.routing.operations.common import BucketOperation
from sos.s3.routing.operations.listing import *  # noqa: F403
from sos.s3.routing.operations.listing import ListBuckets
from sos.s3.routing.operations.mirror import *  # noqa: F403
from sos.s3.routing.operations.mirror import ListMirrorBuckets
from sos.s3.routing.operations.multipart import *  # noqa: F403
from sos.s3.routing.operations.object import *  # noqa: F403
from sos.s3.routing.operations.object_annotations import *  # noqa: F403
from sos.s3.routing.operations.object_lock import *  # noqa: F403
from sos.s3.routing.operations.resource_tags import *  # noqa: F403
from sos.s3.routing.operations.tagging import *  # noqa: F403
from sos.s3.routing.operations.tigris import *  # noqa: F403
from sos.s3.routing.operations.transaction import *  # noqa: F403

Operation = ListBuckets | ListMirrorBuckets | BucketOperation
