"""Reads the identities of a stopped MinIO or Silo from ``.minio.sys/config/iam``.

An unreadable file or an unknown field could hold a restriction. So every entry that it could
restrict is withheld, and the import names it.
"""

import base64
import json
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final, Literal

import msgspec
from msgspec import Struct

from sos.base.errors import SosError
from sos.base.timing.clock import SystemClock
from sos.config.minio_settings import NO_VARIABLES
from sos.iam.actions.minio import CANNED_POLICIES
from sos.tools.movers.importer.minio.minio_source import (
    EXTERNAL_CLAIMS,
    Attachment,
    Export,
    Group,
    ServiceAccount,
    User,
    overruled_keys,
)
from sos.tools.movers.importer.minio.minio_system import SystemFiles, read_settings
from sos.tools.movers.importer.minio.silo_history import (
    NEVER,
    PARENT_CLAIM,
    History,
    Standing,
    Time,
    grant_standing,
    take_history,
    token_standing,
)
from sos.tools.movers.importer.report import Sample

_FOLDER: Final = "config/iam/"
_REMEDY: Final = (
    "once SOS serves, you can create it again, or start MinIO and import over S3 with --identities"
)
_CLAIMS: Final = {"accessKey", "parent", "exp", "sa-policy", "sessionPolicy", PARENT_CLAIM}


class _File(Struct, frozen=True, kw_only=True, rename="camel", forbid_unknown_fields=True):
    version: Literal[0, 1] = 0
    updated_at: Time = NEVER


class _Credentials(Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    secret_key: str
    status: str
    access_key: str = ""
    expiration: Time | None = None  # No later than 1970 means never.
    session_token: str = ""
    parent_user: str = ""
    groups: list[str] | None = None
    claims: dict[str, Any] | None = None  # A copy of the token's claims, which can be stale.
    name: str = ""
    description: str = ""
    comment: str = ""

    @property
    def expires_s(self) -> float:
        return self.expiration.timestamp() if self.expiration else 0


class _KeyFile(_File, frozen=True):
    credentials: _Credentials


class _GroupFile(_File, frozen=True):
    status: str
    members: list[str] | None
    member_grants: dict[str, Time] | None = None  # When Silo added each member.


class _MappingFile(_File, frozen=True):
    policy: str


class _PolicyFile(Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    version: Literal[0, 1]
    policy: dict[str, Any]
    create_date: str = ""
    update_date: str = ""


def read_identities(
    files: SystemFiles, variables: Mapping[str, str] = NO_VARIABLES, root_user: str = ""
) -> Export:
    """``variables`` are those of MinIO. Raises: SosError if the folder cannot be listed."""
    return _Reader(files, variables, root_user).read()


class _Reader:
    def __init__(self, files: SystemFiles, variables: Mapping[str, str], root_user: str) -> None:
        self._files = files
        self._variables = variables
        self._root_user = root_user
        self._unread = {path.removeprefix(_FOLDER) for path in files.list(_FOLDER)}
        self._withheld: dict[tuple[str, str], str] = {}
        self._notes: list[str] = []
        self._histories: dict[tuple[str, str], History] = {}  # By noun and name, without mappings.

    def read(self) -> Export:
        policies = self._policies()
        group_files = self._entries("group", "groups/(.+)/members.json", _GroupFile)
        lost_groups = [
            name for noun, name in self._withheld if noun == "group" and name not in group_files
        ]
        users = self._users()
        groups = {name: self._group(name, file) for name, file in group_files.items()}
        export = Export(
            policies=policies,
            groups=groups,
            users=users,
            svcaccts=self._service_accounts(groups),
            user_mappings=self._mappings("user", "users"),
            group_mappings=self._mappings("group", "groups"),
            stsuser_mappings=self._mappings("user", "sts-users"),
            withheld=self._withheld,
            notes=self._notes,
        )
        for group in lost_groups:
            for name in export.users:
                self._withhold("user", name, f"it may be in the unreadable group {group!r}")
        self._note_deletions()
        if self._take("sts/(.+)/identity.json"):
            self._notes.append("Temporary credentials from MinIO end: clients must get new ones.")
        try:
            self._check_server(export)
        except SosError as error:
            for noun, names in (("user", export.users), ("service account", export.svcaccts)):
                for name in names:
                    self._withhold(noun, name, f"its rights are unknown, because {error}")
        return export

    def _check_server(self, export: Export) -> None:
        """Raises: SosError if something that was not read could restrict any key."""
        if unknown := sorted(self._unread - {"format.json"}):
            for path in unknown:
                self._withhold("file", _FOLDER + path, "SOS does not know what it defines")
            raise SosError(f"SOS does not know the file {_FOLDER + unknown[0]!r}")
        self._files.decode(_FOLDER + "format.json", _File)
        settings = read_settings(self._files, self._variables)
        if authority := settings.authority():
            variable = settings.variable_of(authority)
            self._withheld |= overruled_keys(export, authority, self._root_user, variable)
        if not settings.has_root_access:
            for name, account in export.svcaccts.items():
                if account.parent not in export.users:
                    self._withhold("service account", name, "MinIO's root_access is off")

    def _policies(self) -> dict[str, dict[str, Any]]:
        policies = {name: json.loads(text) for name, text in CANNED_POLICIES.items()}
        files = self._entries("policy", "policies/(.+)/policy.json", dict[str, Any])
        for name, file in files.items():
            is_bare = "Statement" in file and "Policy" not in file  # As until December 2021.
            try:
                policies[name] = file if is_bare else msgspec.convert(file, _PolicyFile).policy
            except ValueError as error:
                self._withhold("policy", name, f"its file is in an unknown format ({error})")
        # Only some releases of Silo restore a built-in policy when its replacement is deleted.
        return {
            name: body for name, body in policies.items() if not self._is_deleted("policy", name)
        }

    def _users(self) -> dict[str, User]:
        users = {}
        for name, file in self._entries("user", "users/(.+)/identity.json", _KeyFile).items():
            key = file.credentials
            users[name] = User(key.status, key.secret_key)
            if key.expires_s > 0 or key.session_token or key.parent_user or key.groups:
                self._withhold("user", name, "it has limits that a user cannot have in SOS")
        return users

    def _group(self, name: str, file: _GroupFile) -> Group:
        """Return a group without the members whose membership a deletion has ended."""
        own_boundary = self._history("group", name).revoked_before
        members = []
        for member in file.members or ():
            if self._is_deleted("user", member):
                continue
            boundary = max(own_boundary, self._history("user", member).revoked_before)
            standing = grant_standing((file.member_grants or {}).get(member, NEVER), boundary)
            if standing is Standing.REVOKED:
                self._notes.append(
                    f"The user {member!r} is not added to the group {name!r}: Silo ended that"
                    " membership when it deleted an earlier user or group of the same name."
                )
                continue
            if standing is Standing.UNKNOWN:
                self._withhold("user", member, f"Silo may have revoked its membership in {name!r}")
            members.append(member)
        return Group(file.status, file.members and members)

    def _service_accounts(self, groups: dict[str, Group]) -> dict[str, ServiceAccount]:
        noun = "service account"
        accounts = {}
        files = self._entries(noun, "service-accounts/(.+)/identity.json", _KeyFile)
        for name, file in files.items():
            key = file.credentials
            if 0 < key.expires_s * 1000 <= SystemClock().wall_ms():
                self._notes.append(f"The {noun} {name!r} has expired, and is not carried over.")
                continue
            try:
                account = _service_account(key)
            except (ValueError, OverflowError, OSError, RecursionError) as error:
                self._withhold(noun, name, f"its token is not understood ({error})")
                continue
            parent = self._history("user", key.parent_user)
            standing = token_standing(account.claims or {}, parent.revoked_before)
            if parent.deleted or standing is Standing.REVOKED:
                self._notes.append(
                    f"The {noun} {name!r} is not carried over: Silo revoked it when it deleted"
                    f" the user {key.parent_user!r}."
                )
                continue
            if standing is Standing.UNKNOWN:
                self._withhold(noun, name, "Silo may have revoked it with an earlier user")
            accounts[name] = account
            for group in key.groups or ():
                if group not in groups or key.parent_user not in (groups[group].members or ()):
                    self._withhold(noun, name, f"its parent is not in its group {group!r}")
        return accounts

    def _mappings(self, noun: str, folder: str) -> dict[str, Attachment]:
        mappings = {}
        for name, path in self._take(rf"policydb/{folder}/(.+)\.json").items():
            if self._is_deleted(noun, name):  # Silo removes the mappings later, which can fail.
                continue
            _, file = self._load(noun, name, path, _MappingFile)
            if file is None:
                continue
            mappings[name] = Attachment(file.policy)
            boundary = self._history(noun, name).revoked_before
            if file.policy and grant_standing(file.updated_at, boundary) is not Standing.VALID:
                reason = f"its policies were attached to an earlier {noun}, which Silo has deleted"
                self._withhold(noun, name, reason)
        return mappings

    def _entries[T](self, noun: str, pattern: str, shape: type[T]) -> dict[str, T]:
        """Return the readable entries whose paths match, and keep the history of each."""
        found = {}
        for name, path in self._take(pattern).items():
            self._histories[noun, name], file = self._load(noun, name, path, shape)
            if file is not None:
                found[name] = file
        return found

    def _load[T](self, noun: str, name: str, path: str, shape: type[T]) -> tuple[History, T | None]:
        """Decode a file, and withhold its entry if the file is unreadable or Silo restricts it.

        The content is None for an unreadable file, and for a deletion record.
        """
        try:
            if (document := self._files.decode(_FOLDER + path, dict[str, Any])) is None:
                raise SosError(f".minio.sys/{_FOLDER}{path} has no content")
            history = take_history(document)
            if history.deleted:
                return history, None
            file = msgspec.convert(document, shape)
        except SosError as error:
            self._withhold(noun, name, str(error))
            return History(), None
        except ValueError as error:
            reason = f".minio.sys/{_FOLDER}{path} is in an unknown format ({error})"
            self._withhold(noun, name, reason)
            return History(), None
        if history.expires_at != NEVER:
            until = history.expires_at.isoformat()
            self._withhold(noun, name, f"Silo lets {path} expire at {until}")
        updated_at = file.updated_at if isinstance(file, _File) else NEVER
        if grant_standing(updated_at, history.revoked_before) is not Standing.VALID:
            self._withhold(noun, name, f"Silo has recorded a revocation in {path}")
        return history, file

    def _history(self, noun: str, name: str) -> History:
        return self._histories.get((noun, name), History())

    def _is_deleted(self, noun: str, name: str) -> bool:
        return self._history(noun, name).deleted

    def _note_deletions(self) -> None:
        deleted = Sample()
        for (_, name), history in self._histories.items():
            if history.deleted:
                deleted.add(name)
        if deleted.count:
            self._notes.append(
                f"What Silo has deleted stays deleted: {deleted.describe('record')}."
            )

    def _take(self, pattern: str) -> dict[str, str]:
        """Return the unread paths that match, by the name in each, and mark them as read."""
        matches = (re.fullmatch(pattern, path) for path in sorted(self._unread))
        paths = {match[1]: match[0] for match in matches if match}
        self._unread.difference_update(paths.values())
        return paths

    def _withhold(self, noun: str, name: str, reason: str) -> None:
        self._withheld.setdefault((noun, name), f"{reason}; {_REMEDY}")


def _service_account(key: _Credentials) -> ServiceAccount:
    """Build a service account from its token, a JWT, which alone has the policy that limits it."""
    _, payload, _ = key.session_token.split(".")
    claims = _decode_claim(payload)
    claims.pop("sessionPolicy-extracted", None)  # A copy of sessionPolicy.
    if (unknown := claims.keys() - _CLAIMS) and not unknown & EXTERNAL_CLAIMS:
        raise ValueError(f"unknown claim {min(unknown)!r}")
    if not key.parent_user or claims.get("parent") != key.parent_user:
        raise ValueError("it names another parent")
    limits_s = (key.expires_s, msgspec.convert(claims.get("exp", 0), float))
    expires_s = min((limit_s for limit_s in limits_s if limit_s > 0), default=0)
    policy = claims.get("sessionPolicy")
    return ServiceAccount(
        parent=key.parent_user,
        secret_key=key.secret_key,
        status=key.status,
        session_policy=None if policy is None else _decode_claim(msgspec.convert(policy, str)),
        claims=claims,
        expiration=datetime.fromtimestamp(expires_s, UTC).isoformat(),
        name=key.name,
        description=key.description or key.comment,
    )


def _decode_claim(text: str) -> dict[str, Any]:
    """Decode JSON from either alphabet of Base64, with or without padding."""
    return msgspec.json.decode(base64.urlsafe_b64decode(text), type=dict[str, Any])
