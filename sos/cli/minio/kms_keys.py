"""Turns MinIO's KMS variables into master keys."""

import base64

from sos.base.names.kms_key import DEFAULT_KMS_KEY
from sos.base.text.text_input import trim
from sos.cli.minio_variables import Variables
from sos.config.master_key import parse_named_keys, read_key_source


def kms_key(variables: Variables) -> str:
    """Return the text of MINIO_KMS_SECRET_KEY. Raises: ConfigProblems."""
    named = variables.secret("KMS_SECRET_KEY")
    return named or variables.default_secret("kms_master_key", unless="SOS_MASTER_KEY")


def decryption_keys(variables: Variables) -> str:
    """Return the keys for MinIO's files, from its variable or from the command that replaces it.

    The loader reports a command that fails.
    """
    named = kms_key(variables)
    command = trim(variables.others.get("SOS_MASTER_KEY_COMMAND", ""))
    if named or not command:
        return named
    keys = map(bytes.fromhex, read_key_source(command=command).keys)
    return ",".join(f"{DEFAULT_KMS_KEY.name}:{base64.b64encode(key).decode()}" for key in keys)


def master_keys(variables: Variables) -> str:
    """Return MinIO's keys and then those of SOS_MASTER_KEY, because a rotation needs several."""
    if not (text := kms_key(variables)):
        return ""
    try:
        keys, _, variables.kms_key_names = parse_named_keys(text.split(","))
    except ValueError as error:
        variables.problems.append(f"MINIO_KMS_SECRET_KEY: {error}")
        return ""
    if not variables.kms_key_names:
        variables.drop(
            "MINIO_KMS_SECRET_KEY: the name is ignored, because it is empty or not printable"
            f" ASCII; the KMS key is called {DEFAULT_KMS_KEY.name}"
        )
    return ",".join([*keys, variables.others.get("SOS_MASTER_KEY", "")])
