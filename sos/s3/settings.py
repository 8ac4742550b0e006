"""The settings that change how the S3 port parses and answers requests. Pure."""

from msgspec import Struct

from sos.base.names.kms_key import DEFAULT_KMS_KEY, KmsKey


class S3Settings(Struct, frozen=True, kw_only=True):
    """The ``s3.*`` settings. ``domains`` are in lower case and have no port."""

    region: str = "us-east-1"
    domains: tuple[str, ...] = ()
    website_port: int = 0  # 0 if the node serves no websites
    website_domains: tuple[str, ...] = ()
    scheme: str = "http"  # of the S3 port
    opens_new_buckets: bool = False  # new buckets accept public ACLs and public policies
    ignores_public_acls: bool = False  # those new buckets get IgnorePublicAcls
    superset: bool = False  # also accept what RFC 9110 and 9112 allow and AWS refuses
    any_region: bool = False  # accept signatures for every region name, not only for ``region``
    minio_compat: bool = False  # also accept what MinIO accepts and AWS refuses
    sigv2: bool = True  # accept Signature Version 2
    iam_api: bool = True  # serve the IAM API
    console_url: str = ""  # where browsers are sent; "{host}" stands for the requested host
    holds_early_requests: bool = False  # instead of answering 503 until the gateway serves
    cors_origins: tuple[str, ...] = ("*",)  # what MinIO mode allows on a bucket without CORS rules
    kms_key: KmsKey = DEFAULT_KMS_KEY

    @property
    def default_cors_origins(self) -> tuple[str, ...]:
        """The patterns of the origins that may use a bucket without CORS rules."""
        return self.cors_origins if self.minio_compat else ()
