"""The errors of the backup format. Each message is one line for the operator."""

from sos.base.errors import EXIT_USAGE, SosError, StartRefused


class BackupError(SosError):
    """A backup cannot be read or written."""


class BackupRefused(BackupError, StartRefused):
    """The command does not fit the destination, and changed nothing. The exit code is 2."""

    def __init__(self, message: str) -> None:
        StartRefused.__init__(self, message, exit_code=EXIT_USAGE)


class NoBackups(BackupRefused):
    """The destination has no backups, or not the requested one."""


class WrongPassphrase(BackupRefused):
    """The passphrase is wrong or missing, or was given for backups that are not encrypted."""


class NewerBackupFormat(BackupRefused):
    """A newer release wrote the backups."""

    def __init__(self, what: str, version: int) -> None:
        super().__init__(
            f"{what} was made by a newer sos (backup format {version}): use that version"
        )


class DamagedFile(BackupError):
    """A file of the destination is missing, truncated or corrupt."""

    def __init__(self, name: str, cause: str) -> None:
        super().__init__(f"the backup file {name} {cause}")
        self.name = name
