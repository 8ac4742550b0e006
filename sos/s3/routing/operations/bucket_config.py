"""Operations on the configuration documents of a bucket. Pure.

A *setting* is a document that SOS stores, such as the CORS rules. A *subresource* is a
configuration that SOS lacks, such as logging. SOS reports it as AWS does when it is unset.
"""

from typing import Final

from sos.catalog.schema.model import BucketSetting
from sos.s3.protocol.body_plan import BodyPlan
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import BucketOperation, plan_configuration

# The names in the S3 API after "Put" and "Delete", unless they are "Bucket" and the selector.
_API_NOUNS: Final = {
    "accelerate": "BucketAccelerateConfiguration",
    "analytics": "BucketAnalyticsConfiguration",
    "default-storage-class": "BucketDefaultStorageClass",
    "intelligent-tiering": "BucketIntelligentTieringConfiguration",
    "inventory": "BucketInventoryConfiguration",
    "lifecycle": "BucketLifecycleConfiguration",
    "metrics": "BucketMetricsConfiguration",
    "notification": "BucketNotificationConfiguration",
    "object-lock": "ObjectLockConfiguration",
    "publicAccessBlock": "PublicAccessBlock",
    "sos-leading-slash": "BucketLeadingSlash",
}


def _api_name(verb: str, selector: str) -> str:
    if (verb, selector) == ("Delete", "lifecycle"):
        return "DeleteBucketLifecycle"
    return verb + _API_NOUNS.get(selector, f"Bucket{selector[0].upper()}{selector[1:]}")


# --- settings -------------------------------------------------------------------------------------
# For each selector: the setting, and the name of its actions after "s3:get" and "s3:put".
_SETTINGS: Final = {
    "tagging": (BucketSetting.TAGGING, "buckettagging"),
    "cors": (BucketSetting.CORS, "bucketcors"),
    "lifecycle": (BucketSetting.LIFECYCLE, "lifecycleconfiguration"),
    "policy": (BucketSetting.POLICY, "bucketpolicy"),
    "ownershipControls": (BucketSetting.OWNERSHIP, "bucketownershipcontrols"),
    "publicAccessBlock": (BucketSetting.PUBLIC_ACCESS_BLOCK, "bucketpublicaccessblock"),
    "object-lock": (BucketSetting.OBJECT_LOCK, "bucketobjectlockconfiguration"),
    "encryption": (BucketSetting.ENCRYPTION, "encryptionconfiguration"),
    "notification": (BucketSetting.NOTIFICATION, "bucketnotification"),
    "website": (BucketSetting.WEBSITE, "bucketwebsite"),
    # This setting changes which statements a request matches, so it needs the policy's actions.
    "sos-leading-slash": (BucketSetting.LEADING_SLASH, "bucketpolicy"),
}
_SELECTORS: Final = {setting: selector for selector, (setting, _) in _SETTINGS.items()}
_WITH_STATUS: Final = ("website", "sos-leading-slash")


class SettingOperation(BucketOperation, frozen=True, kw_only=True):
    setting: BucketSetting

    @property
    def selector(self) -> str:
        """The query parameter that names the setting."""
        return _SELECTORS[self.setting]


class GetBucketSetting(SettingOperation, frozen=True, kw_only=True):
    wants_protection: bool = False  # `sos import` asks for the bucket's whole protection.
    # `sos bucket website` asks why a site is not public, and `drop-leading-slash` asks which grants
    # would stop working.
    wants_status: bool = False


class PutBucketSetting(SettingOperation, frozen=True, kw_only=True):
    body: BodyPlan


class DeleteBucketSetting(SettingOperation, frozen=True, kw_only=True):
    pass


def _parse_get_setting(request: Request) -> GetBucketSetting:
    return GetBucketSetting(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        setting=_SETTINGS[request.selector][0],
        wants_protection=request.selector == "policy" and "x-protection" in request.params,
        wants_status=request.selector in _WITH_STATUS and "x-status" in request.params,
    )


def _parse_put_setting(request: Request) -> PutBucketSetting:
    return PutBucketSetting(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        setting=_SETTINGS[request.selector][0],
        body=plan_configuration(request),
    )


def _parse_delete_setting(request: Request) -> DeleteBucketSetting:
    return DeleteBucketSetting(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        setting=_SETTINGS[request.selector][0],
    )


def _setting_label(verb: str, setting: BucketSetting) -> str:
    """Return the label in metrics and logs. Two settings were released as subresources."""
    was_subresource = setting in (BucketSetting.NOTIFICATION, BucketSetting.WEBSITE)
    return verb + ("Subresource" if was_subresource else "BucketSetting")


for _selector, (_setting, _name) in _SETTINGS.items():
    declare(
        Declaration(
            operation=GetBucketSetting,
            label=_setting_label("Get", _setting),
            method="GET",
            resource=Resource.BUCKET,
            selector=_selector,
            parse=_parse_get_setting,
            actions=(f"s3:get{_name}",),
            key_level=KeyLevel.READ,
            key_scope=KeyScope.BUCKET,
        )
    )
    declare(
        Declaration(
            operation=PutBucketSetting,
            api_name=_api_name("Put", _selector),
            label=_setting_label("Put", _setting),
            method="PUT",
            resource=Resource.BUCKET,
            selector=_selector,
            parse=_parse_put_setting,
            actions=(f"s3:put{_name}",),
            key_level=KeyLevel.ADMIN,
            key_scope=KeyScope.BUCKET,
        )
    )
    if _setting is BucketSetting.OBJECT_LOCK:
        continue  # object lock cannot be turned off
    # Only the policy and the website have delete actions of their own.
    _verb = "delete" if _setting in (BucketSetting.POLICY, BucketSetting.WEBSITE) else "put"
    declare(
        Declaration(
            operation=DeleteBucketSetting,
            api_name=_api_name("Delete", _selector),
            label=_setting_label("Delete", _setting),
            method="DELETE",
            resource=Resource.BUCKET,
            selector=_selector,
            parse=_parse_delete_setting,
            actions=(f"s3:{_verb}{_name}",),
            key_level=KeyLevel.ADMIN,
            key_scope=KeyScope.BUCKET,
        )
    )


# --- subresources ---------------------------------------------------------------------------------
# For each selector: the name of its actions after "s3:get" and "s3:put".
SUBRESOURCES: Final = {
    "abac": "bucketabac",
    "accelerate": "accelerateconfiguration",
    "analytics": "analyticsconfiguration",
    "default-storage-class": "bucketdefaultstorageclass",
    "intelligent-tiering": "intelligenttieringconfiguration",
    "inventory": "inventoryconfiguration",
    "logging": "bucketlogging",
    "metrics": "metricsconfiguration",
    "replication": "replicationconfiguration",
    "requestPayment": "bucketrequestpayment",
}
# The subresources whose PUT can state the default, such as "logging is off".
_WITHOUT_DELETE: Final = ("abac", "default-storage-class")
WITH_DEFAULT: Final = frozenset({"accelerate", "logging", "requestPayment", *_WITHOUT_DELETE})


class GetSubresource(BucketOperation, frozen=True, kw_only=True):
    """A GET of a configuration that is always unset."""

    selector: str
    configuration_id: str | None


class PutSubresource(BucketOperation, frozen=True, kw_only=True):
    """A PUT that succeeds only if its document states the default."""

    selector: str
    body: BodyPlan


class DeleteSubresource(BucketOperation, frozen=True, kw_only=True):
    """A DELETE that succeeds and changes nothing."""

    selector: str


def _parse_get_subresource(request: Request) -> GetSubresource:
    return GetSubresource(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        selector=request.selector,
        configuration_id=request.params.get("id"),
    )


def _parse_put_subresource(request: Request) -> PutSubresource:
    return PutSubresource(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        selector=request.selector,
        body=plan_configuration(request),
    )


def _parse_delete_subresource(request: Request) -> DeleteSubresource:
    return DeleteSubresource(
        bucket=request.bucket, expected_owner=request.expected_owner, selector=request.selector
    )


for _selector, _name in SUBRESOURCES.items():
    declare(
        Declaration(
            operation=GetSubresource,
            method="GET",
            resource=Resource.BUCKET,
            selector=_selector,
            parameters=("id",),
            parse=_parse_get_subresource,
            actions=(f"s3:get{_name}",),
            key_level=KeyLevel.READ,
            key_scope=KeyScope.BUCKET,
        )
    )
    if _selector not in _WITHOUT_DELETE:
        declare(
            Declaration(
                operation=DeleteSubresource,
                api_name=_api_name("Delete", _selector),
                method="DELETE",
                resource=Resource.BUCKET,
                selector=_selector,
                parameters=("id",),
                parse=_parse_delete_subresource,
                actions=(f"s3:put{_name}",),
                key_level=KeyLevel.ADMIN,
                key_scope=KeyScope.BUCKET,
            )
        )
    if _selector in WITH_DEFAULT:
        declare(
            Declaration(
                operation=PutSubresource,
                api_name=_api_name("Put", _selector),
                method="PUT",
                resource=Resource.BUCKET,
                selector=_selector,
                parse=_parse_put_subresource,
                actions=(f"s3:put{_name}",),
                key_level=KeyLevel.ADMIN,
                key_scope=KeyScope.BUCKET,
            )
        )
