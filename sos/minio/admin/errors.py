"""The errors that MinIO's clients and scripts recognize by their codes or messages. Pure."""

from sos.s3.errors import S3Error


class XMinioAdminNoSuchUser(S3Error, status=404, message="The specified user does not exist."):
    """The account has no user with exactly this name."""


class XMinioAdminNoSuchGroup(S3Error, status=404, message="The specified group does not exist."):
    """The account has no group with exactly this name."""


class XMinioAdminNoSuchPolicy(S3Error, status=404, message="The canned policy does not exist."):
    """The name is neither that of a stored policy nor that of a built-in one."""


class XMinioInvalidIAMCredentials(
    S3Error, status=404, message="The specified service account is not found."
):
    """The key does not exist, or is no service account."""


class XMinioIAMServiceAccountNotAllowed(
    S3Error, status=400, message="The service account's access key is already taken."
):
    """The id belongs to another user, or has another secret."""


class XMinioAdminGroupNotEmpty(S3Error, status=400, message="The specified group is not empty."):
    """A group with members cannot be removed."""


class XMinioIAMPolicyInUse(S3Error, status=400, message="The policy is in use. Detach it first."):
    """An attached policy cannot be removed."""


class XMinioAdminPolicyChangeAlreadyApplied(
    S3Error, status=400, message="The specified policy change is already in effect."
):
    """mc treats this error as a success."""


class XMinioAdminInvalidArgument(S3Error, status=400, message="Invalid arguments specified."):
    """A parameter or the body is malformed."""
