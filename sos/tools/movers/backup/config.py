"""The file ``config``: the format version, and the master key under the passphrase."""

import secrets
import unicodedata
from typing import Annotated, Final, Literal

import msgspec

from sos.base.checksum import crc64nvme
from sos.base.crypto.file_cipher import KEY_BYTES, FileCipher, stretch_passphrase
from sos.base.text.text_input import trim
from sos.tools.movers.backup.errors import (
    BackupRefused,
    DamagedFile,
    NewerBackupFormat,
    WrongPassphrase,
)
from sos.tools.movers.backup.sealing import Sealing

CONFIG: Final = "config"
FORMAT_VERSION: Final = 1
_FORMAT_NAME: Final = "sos-backup"
# These parameters take 64 MiB.
_SCRYPT_N: Final = 65536
_SCRYPT_R: Final = 8
_SCRYPT_P: Final = 2
_SALT_BYTES: Final = 32
# The passphrase of an existing config may have leading or trailing blanks that its owner never
# noticed. These variants of the given passphrase are tried too.
_LIKELY_SPELLINGS: Final = ("{}", "{} ", " {}", "{}  ", "{}\t")


class _Header(msgspec.Struct):
    """The fields that every future version keeps."""

    format: str
    version: int


class _Encryption(msgspec.Struct):
    # The bounds keep a damaged file from demanding more than 1 GiB of memory.
    scrypt_n: Literal[16384, 32768, 65536, 131072, 262144, 524288, 1048576]
    scrypt_r: Annotated[int, msgspec.Meta(ge=2, le=8)]
    scrypt_p: Annotated[int, msgspec.Meta(ge=1, le=16)]
    salt: bytes
    wrapped_key: bytes


class _Config(_Header):
    encryption: _Encryption | None
    checksum: str


def new_config(passphrase: str | None) -> tuple[bytes, Sealing]:
    """Return the config of a new destination, which is encrypted if there is a passphrase."""
    master_key = encryption = None
    if passphrase is not None:
        if not (passphrase := trim(passphrase)):
            raise BackupRefused("the passphrase has only blanks: choose another one")
        master_key = secrets.token_bytes(KEY_BYTES)
        salt = secrets.token_bytes(_SALT_BYTES)
        encryption = _Encryption(_SCRYPT_N, _SCRYPT_R, _SCRYPT_P, salt, b"")
        encryption.wrapped_key = _key_cipher(encryption, passphrase).seal(0, master_key)
    config = _Config(_FORMAT_NAME, FORMAT_VERSION, encryption, _checksum(encryption))
    return msgspec.json.format(msgspec.json.encode(config)) + b"\n", Sealing(master_key)


def passphrase_warnings(passphrase: str) -> list[str]:
    """Return warnings about a new passphrase that its owner may fail to type again."""
    warnings = []
    if passphrase != trim(passphrase):
        warnings.append("the blanks around the passphrase are not part of it")
    if not trim(passphrase).isprintable():
        warnings.append(
            "the passphrase has more than one line, or an invisible character: keep an exact copy"
        )
    return warnings


def unlock_config(content: bytes, passphrase: str | None, place: str) -> Sealing:
    """Check the config of the destination ``place``. Raises: BackupRefused, DamagedFile."""
    encryption = _parse(content, place).encryption
    if encryption is None:
        if passphrase is not None:
            # Otherwise, whoever can write to the destination could substitute forged backups.
            raise WrongPassphrase(
                f"the backups in {place} are not encrypted, but a passphrase is given: "
                "run the command without it, or use another destination for encrypted backups"
            )
        return Sealing(None)
    if passphrase is None:
        raise WrongPassphrase(
            f"the backups in {place} are encrypted: set SOS_BACKUP_PASSPHRASE or give "
            "--passphrase-file"
        )
    likely = (spelling.format(trim(passphrase)) for spelling in _LIKELY_SPELLINGS)
    for spelling in dict.fromkeys((passphrase, *likely)):
        master_key = _key_cipher(encryption, spelling).unseal(0, encryption.wrapped_key)
        if master_key is not None:
            return Sealing(master_key)
    raise WrongPassphrase(f"wrong passphrase for the backups in {place}")


def _parse(content: bytes, place: str) -> _Config:
    try:
        header = msgspec.json.decode(content, type=_Header)
        if header.format != _FORMAT_NAME:
            raise BackupRefused(f"{place} holds the files of another program, not SOS backups")
        if header.version > FORMAT_VERSION:
            raise NewerBackupFormat(place, header.version)
        config = msgspec.json.decode(content, type=_Config)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamagedFile(CONFIG, f"in {place} is damaged, or is not from SOS") from error
    # The checksum distinguishes a damaged key from a wrong passphrase.
    if config.version != FORMAT_VERSION or config.checksum != _checksum(config.encryption):
        raise DamagedFile(CONFIG, f"in {place} is corrupt")
    return config


def _checksum(encryption: _Encryption | None) -> str:
    covered = b""
    if encryption is not None:
        costs = f"{encryption.scrypt_n},{encryption.scrypt_r},{encryption.scrypt_p}"
        covered = costs.encode() + encryption.salt + encryption.wrapped_key
    return f"{crc64nvme(covered):016x}"


def _key_cipher(encryption: _Encryption, passphrase: str) -> FileCipher:
    # Systems differ in how they encode a typed accent.
    text = unicodedata.normalize("NFC", passphrase).encode()
    key = stretch_passphrase(
        text, encryption.salt, n=encryption.scrypt_n, r=encryption.scrypt_r, p=encryption.scrypt_p
    )
    return FileCipher(key, CONFIG)
