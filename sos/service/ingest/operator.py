"""The session in which the operator writes to a bucket on behalf of its owner."""

from msgspec.structs import replace

from sos.catalog.schema.commands import (
    AbortUpload,
    Command,
    CreateUpload,
    PutBucketSetting,
    SetVersioning,
    UploadPart,
)
from sos.catalog.schema.results import Rejection, Result
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.lookups import Lookups


class OperatorAuthorization:
    """An ``Authorization`` that allows everything, and gives commands the bucket's access epoch."""

    needs_precheck = True
    depends_on_object = False
    handler_retries = False

    def __init__(self, bucket: str) -> None:
        self.bucket = bucket
        self.is_authorized = False
        self._access_epoch = 0

    def authorize(self, view: View, lookups: Lookups) -> None:
        record = lookups.bucket(view, self.bucket)
        self._access_epoch = 0 if record is None else record.access_epoch
        self.is_authorized = True

    def has_valid_caller(self, view: View) -> bool:
        return True

    def fence(self, command: Command) -> Command:
        if isinstance(
            command, SetVersioning | PutBucketSetting | CreateUpload | UploadPart | AbortUpload
        ):
            return replace(command, access_epoch=self._access_epoch)
        return command

    def is_stale(self, result: Result) -> bool:
        return result is Rejection.ACCESS_CHANGED
