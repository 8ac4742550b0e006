"""boto3 arguments for ``aws:kms``, and what responses report about it."""

KMS = {"ServerSideEncryption": "aws:kms"}
AES = {"ServerSideEncryption": "AES256"}
ARN = "arn:aws:kms:eu-west-1:123456789012:key/sos"
REPORTED_ARN = "arn:aws:kms:us-east-1:000000000000:key/sos"
ALIAS = "alias/aws/s3"
ALIAS_ARN = f"arn:aws:kms:eu-west-1:123456789012:{ALIAS}"
KEY_IDS = ("sos", "arn:aws:kms:sos", ARN, REPORTED_ARN, ALIAS, ALIAS_ARN)
SPELLINGS = [{}, *({"SSEKMSKeyId": key_id} for key_id in KEY_IDS)]
LABELLED = ("aws:kms", REPORTED_ARN, None)
WITH_BUCKET_KEY = ("aws:kms", REPORTED_ARN, True)
SSE_S3 = ("AES256", None, None)


def label(response):
    return tuple(map(response.get, ("ServerSideEncryption", "SSEKMSKeyId", "BucketKeyEnabled")))


def kms_rule(key_id="", has_bucket_key=False):
    default = {"SSEAlgorithm": "aws:kms"} | ({"KMSMasterKeyID": key_id} if key_id else {})
    return {"ApplyServerSideEncryptionByDefault": default, "BucketKeyEnabled": has_bucket_key}


def configure(s3, bucket, rule):
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})


def rule_of(s3, bucket):
    return s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"][0]


def upload(s3, target, **arguments):
    """Return the responses of all requests of a multipart upload."""
    created = s3.create_multipart_upload(**target, **arguments)
    named = {**target, "UploadId": created["UploadId"]}
    part = s3.upload_part(**named, PartNumber=1, Body=b"data")
    listed = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    return [created, part, s3.complete_multipart_upload(**named, MultipartUpload=listed)]
