"""The settings that a MinIO server applies, from its variables and its stored configuration. Pure.

`mc admin config` stores keys for each target of a subsystem. The variable of a key is
``MINIO_SUBSYSTEM_KEY``, with the suffix ``_TARGET`` for a named target. Each variable overrides
only its own key, so a stored ``enable=off`` also turns off a target that variables describe. An
empty variable counts as unset. All variables in this module are named without ``MINIO_``.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.text.redaction import repr_without

NO_VARIABLES: Final[Mapping[str, str]] = frozendict()
REGION_VARIABLES: Final = ("SITE_REGION", "REGION", "REGION_NAME")  # In the order of precedence.
CORS_VARIABLE: Final = "API_CORS_ALLOW_ORIGIN"
# The kinds of event target that SOS serves, each with the key that has a target's address.
ADDRESS_KEYS: Final = {"webhook": "endpoint", "kafka": "brokers", "nats": "address", "amqp": "url"}
_QUEUES: Final = {f"notify_{kind}": key for kind, key in ADDRESS_KEYS.items() if kind != "webhook"}
# The keys of a queue whose values are free text, in which "0" and "off" have no special meaning.
_TEXT_KEY: Final = re.compile(r"topic|subject|exchange|routing_key|token|.*username|.*password")
_ON: Final = ("on", "true", "t", "yes", "1", "enabled")
_OFF: Final = ("off", "false", "f", "no", "0", "disabled")
# Ignoring these settings would weaken security. Each pattern has the advice for its refusal.
_PROTECTIONS: Final = {
    r"KMS_": "SOS has no external KMS; set MINIO_KMS_SECRET_KEY=NAME:BASE64, or read the key "
    "from a key service with SOS_MASTER_KEY_COMMAND",
    r"SSE_": "set MINIO_KMS_SECRET_KEY and MINIO_KMS_AUTO_ENCRYPTION",
    r"POLICY_(PLUGIN|OPA)_|IAM_OPA_": "only SOS's own policies decide access; see `sos policy`",
    r"AUDIT_([A-Z]+_ENABLE|LOGGER_)": "collect the request log from standard error",
    r"NOTIFY_WEBHOOK_CLIENT_": "webhooks get no client certificate; use an AUTH_TOKEN",
    r"WORM$": "create buckets with object lock",
}
# The keys that show that a subsystem is in use, each with its default value.
_DEFAULTS: Final = {"enable": "off", "root_access": "on", "cors_allow_origin": "*"} | dict.fromkeys(
    ("url", "endpoint", "endpoints", "server_addr", "config_url", "name", "region", "standard"), ""
)
_FORMER_VARIABLES: Final = {"SITE_REGION": "REGION", "POLICY_OPA_URL": "IAM_OPA_URL"}
# The keys whose variables a start reads. The first key of a subsystem puts a target to use.
_APPLIED_KEYS: Final = {
    "site": ("region",),
    "region": ("name",),
    "api": ("cors_allow_origin",),
    "notify_webhook": ("endpoint", "enable", "auth_token"),
    "identity_openid": (
        *("config_url", "enable", "client_id", "client_secret", "scopes"),
        *("claim_name", "claim_prefix", "role_policy", "display_name"),
    ),
}
# The keys that decide who may sign in through an issuer. The group is the target's suffix.
ISSUER_RESTRICTION: Final = re.compile(
    r"IDENTITY_OPENID_(?:ENABLE|CLAIM_NAME|CLAIM_PREFIX|ROLE_POLICY)((?:_.+)?)"
)
_DEFAULT_CLAIM: Final = ("claim_name", "policy")  # MinIO stores this for an unused issuer too.
_WITH_SECRETS: Final = ("notify_webhook", *_QUEUES, "identity_openid")


class Target(NamedTuple):
    subsystem: str
    name: str = "_"  # The default target.

    def __str__(self) -> str:
        return self.subsystem if self.name == "_" else f"{self.subsystem}:{self.name}"

    def variable(self, key: str) -> str:
        suffix = "" if self.name == "_" else f"_{self.name}"
        return f"{self.subsystem}_{key}".upper() + suffix


class Authority(Struct, frozen=True):
    """An external service that MinIO asks about access instead of its stored identities."""

    subsystem: str
    key: str  # The address of the other service.
    effect: str  # How MinIO uses the service, for messages.
    has_enable: bool = False
    spares_root: bool = False  # The root's service accounts keep their rights.

    def is_covered_by(self, subsystem: str | None) -> bool:
        """Whether the authority named ``subsystem`` overrules every key that this one does."""
        return any(
            other.subsystem == subsystem and (self.spares_root or not other.spares_root)
            for other in _AUTHORITIES
        )


_DELEGATED: Final = "then lets that service decide what a key may do"
# Release 2024-02 still accepts local keys, but a volume does not tell which release ran.
LDAP: Final = Authority(
    "identity_ldap",
    "server_addr",
    "then locks out local users and their service accounts, unless its release is old",
    has_enable=True,
    spares_root=True,
)
# The strictest come first. OpenID Connect and the identity plugin leave local keys their rights.
_AUTHORITIES: Final = (
    Authority("etcd", "endpoints", "then takes its keys from there, not from its files"),
    Authority("policy_opa", "url", _DELEGATED),
    Authority("policy_plugin", "url", _DELEGATED),
    LDAP,
)


class MinioSettings(Struct, frozen=True, kw_only=True):
    """The values can be secrets. ``stored`` has no empty value."""

    stored: Mapping[Target, Mapping[str, str]] = {}
    variables: Mapping[str, str] = {}

    __repr__ = repr_without("stored", "variables")

    def value(self, target: Target, key: str) -> str:
        """Return the value in effect, or "" if MinIO uses its default."""
        return self._given(target, key) or self.stored.get(target, {}).get(key, "")

    def _given(self, target: Target, key: str) -> str:
        return self.variables.get(self._set_variable(target.variable(key)), "")

    def _set_variable(self, name: str) -> str:
        """Return the name under which a variable is set, or "". MinIO prefers a former name."""
        return next(filter(self.variables.get, (_FORMER_VARIABLES.get(name, name), name)), "")

    def is_overridden(self, target: Target, key: str) -> bool:
        """Whether a stored key has no effect.

        That holds if it has a variable, if its target is off, and for the default of a queue.
        """
        is_default = target.subsystem in _QUEUES and is_unset(key, self.value(target, key))
        return bool(self._given(target, key)) or self.is_off(target) or is_default

    def is_off(self, target: Target) -> bool:
        return _is_off(self.value(target, "enable"))

    def authority(self) -> Authority | None:
        """Return the service that MinIO asks instead of its own files, if there is one."""
        for authority in _AUTHORITIES:
            target = Target(authority.subsystem)
            is_off = authority.has_enable and self.is_off(target)
            if (self.variable_of(authority) or self.value(target, authority.key)) and not is_off:
                return authority
        return None

    def variable_of(self, authority: Authority) -> str:
        """Return the variable that has the address of the service, or "" if none is set."""
        name = Target(authority.subsystem).variable(authority.key)
        # MinIO itself reads no such file, but the start script of an image may.
        return self._set_variable(name) or self._set_variable(f"{name}_FILE")

    @property
    def has_root_access(self) -> bool:
        """An invalid value counts as off, so that it grants nothing."""
        return _word(self.value(Target("api"), "root_access")) in ("", *_ON)

    def _stored_in_effect(self) -> Iterator[tuple[Target, dict[str, str]]]:
        for target, values in self.stored.items():
            yield (
                target,
                {key: values[key] for key in values if not self.is_overridden(target, key)},
            )

    def stored_as_variables(self, *, with_secrets: bool) -> dict[str, str]:
        """Return the stored keys that a start applies as it applies their variables."""
        return {
            target.variable(key): values[key]
            for target, values in self.stored.items()
            for key in self._applied_keys(target, with_secrets=with_secrets)
            if key in values and not self._given(target, key)
            if (key, values[key]) != _DEFAULT_CLAIM
        }

    def _applied_keys(self, target: Target, *, with_secrets: bool) -> tuple[str, ...]:
        keys = _APPLIED_KEYS.get(target.subsystem, ())
        if address_key := _QUEUES.get(target.subsystem):
            # The start gets every key in effect, so that it names those that SOS lacks.
            stored = self.stored[target]
            keys = (address_key, *(key for key in stored if not self.is_overridden(target, key)))
        if not keys or self.value(target, keys[0]) in ("", _DEFAULTS.get(keys[0])):
            return ()
        if self.is_off(target):  # Unlike a webhook, an issuer's variables need no ENABLE=on.
            is_overruled = target.subsystem == "identity_openid" and self._given(target, keys[0])
            return ("enable",) if is_overruled else ()
        if target.subsystem in _WITH_SECRETS and not with_secrets:
            return ()
        return () if self.value(target, "client_cert") else keys

    def stored_in_use(self, carried: Mapping[str, str]) -> list[Target]:
        """Return the targets that the stored keys put to use, except for the ``carried`` keys."""
        found = []
        for target, values in self._stored_in_effect():
            rest = {
                key: text
                for key, text in values.items()
                if text != carried.get(target.variable(key))
            }
            is_named = target.name != "_" and rest == values and bool(rest)
            if is_named or any(rest.get(key, text) != text for key, text in _DEFAULTS.items()):
                found.append(target)
        return found

    def stored_protections(self) -> dict[Target, str]:
        """Return the targets with a stored key whose variable stops a start, with the advice."""
        in_use = self.stored_in_use({})
        return {
            target: advice
            for target, values in self._stored_in_effect()
            for key, text in values.items()
            if target in in_use and (advice := protection_advice(target.variable(key), text))
        }


def without_secrets(variables: Mapping[str, str]) -> dict[str, str]:
    """Replace each value that may hold a secret, as the URL of a target can, by ""."""
    public = (CORS_VARIABLE, *REGION_VARIABLES)
    return {
        name: text if name in public or ISSUER_RESTRICTION.fullmatch(name) else ""
        for name, text in variables.items()
    }


def protection_advice(variable: str, text: str) -> str:
    """Return what to do instead if ignoring the setting would weaken security, and else ""."""
    if variable == "API_ROOT_ACCESS":
        return "give the root user a long random password" if _is_off(text) else ""
    matches = (advice for start, advice in _PROTECTIONS.items() if re.match(start, variable))
    return "" if _is_off(text) else next(matches, "")


def is_unset(key: str, text: str) -> bool:
    """Whether the key of a queue is empty, or has the value that MinIO stores as its default."""
    if _TEXT_KEY.fullmatch(key):
        return not text
    return _word(text) in ("", "0s", "plain" if key == "sasl_mechanism" else "none", *_OFF)


def parse_switch(text: str) -> bool | None:
    """Return None for a blank text. Raises: ValueError."""
    word = _word(text)
    if word and word not in _ON + _OFF:
        raise ValueError("expected on or off")
    return word in _ON if word else None


def _is_off(text: str) -> bool:
    return _word(text) in _OFF


def _word(text: str) -> str:
    return text.strip("\"' \t\r\n").lower()
