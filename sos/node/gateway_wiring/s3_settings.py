"""Derives the settings of the S3 port from the configuration, for gateways and for reports."""

from sos.base.names.kms_key import KmsKey
from sos.config.model import Config
from sos.s3.settings import S3Settings


def s3_settings(config: Config) -> S3Settings:
    return S3Settings(
        region=config.s3.region,
        domains=config.s3.domains,
        website_port=config.s3.website.port if config.s3.website else 0,
        website_domains=config.s3.website_domains,
        scheme="https" if config.s3.tls_cert else "http",
        opens_new_buckets=config.s3.new_bucket_acl != "enforced",
        ignores_public_acls=config.s3.new_bucket_acl == "ignored",
        superset=config.s3.superset,
        any_region=config.s3.any_region,
        minio_compat=config.s3.compat == "minio",
        sigv2=config.s3.sigv2,
        iam_api=config.s3.iam_api,
        console_url=config.s3.console_url,
        # The brackets of an IPv6 address are no pattern.
        cors_origins=tuple(origin.replace("[", "[[]") for origin in config.s3.cors_origins),
        kms_key=KmsKey(
            names=config.s3.kms_key_names,
            minio_compat=config.s3.compat == "minio",
            ignores_aws_mode=config.s3.anonymous_kms,
        ),
        holds_early_requests=config.provisioning is not None,
    )
