"""Gives the next step after a refusal. Each step must work if the user follows it literally."""

from sos.cli.target.sources import Source


def how_to_choose(first: Source, second: Source, used: Source) -> str:
    """Say how to settle a conflict of two sources. ``used`` provides the command's port."""
    if first.is_flag and second.is_flag:
        return "Give only the flags of the cluster that you mean"
    if first.is_flag or second.is_flag:
        flag, variable = (first, second) if first.is_flag else (second, first)
        if not flag.is_s3_port:
            return f"Unset {variable.origin}, or leave out {flag.origin}"
        return f"Add --admin or --data of the cluster that you mean, or leave out {flag.origin}"
    return (
        f"For the first, {_step(first, second, used)}. For the second, {_step(second, first, used)}"
    )


def _step(meant: Source, other: Source, used: Source) -> str:
    flags = meant.flags
    if meant.is_s3_port and not used.is_s3_port:  # The admin address of that cluster is unknown.
        flags = f"{flags if flags.startswith('--profile') else ''} --admin HOST:PORT".lstrip()
    # Of these flags, only --admin brings no key, so the root key in SOS_DATA would still sign.
    if flags.startswith("--admin") and other.origin == "SOS_DATA":
        return f"give {flags}, and unset SOS_DATA unless its root key is valid there"
    return f"give {flags}"
