"""The errors of the IAM API, with AWS's codes and statuses (IAM API Reference). Pure."""

from typing import Final

from sos.s3.errors import S3Error

_EXCERPT_CHARS_MAX: Final = 128


class NoSuchEntity(S3Error, status=404, message="The entity does not exist."):
    """The request names a user, group, role, policy, key or provider that does not exist."""


class EntityAlreadyExists(S3Error, status=409, message="The entity already exists."):
    """The name is taken."""


class DeleteConflict(S3Error, status=409, message="The entity is still in use."):
    """Something depends on the entity, and must be removed first."""


class LimitExceeded(S3Error, status=409, message="The request exceeds a limit."):
    """The change would exceed a stated limit."""


class ConcurrentModification(
    S3Error,
    status=409,
    message="Other requests kept changing the same entities, and nothing was changed. Try again.",
):
    """Every attempt at a change lost to another change."""


class MalformedPolicyDocument(S3Error, status=400, message="The policy is invalid."):
    """A policy is invalid, or uses something that the evaluator cannot honour."""


class InvalidInput(S3Error, status=400, message="A parameter is invalid."):
    """A parameter has a value that SOS cannot honour."""


class ValidationError(S3Error, status=400, message="A parameter is missing or malformed."):
    """A parameter is missing, unknown, or has the wrong form."""


def excerpt(text: str) -> str:
    """Quote a client's text for a message."""
    return repr(text[:_EXCERPT_CHARS_MAX])
