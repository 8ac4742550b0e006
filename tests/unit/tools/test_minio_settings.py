"""A setting of MinIO counts alike in a variable and in the stored configuration."""

import pytest

from sos.config.minio_settings import MinioSettings, Target
from sos.tools.movers.importer.minio.minio_iam import read_identities
from sos.tools.movers.importer.minio.minio_system import server_settings
from tests.support.samples.minio_system import ANN, EVERYONE, FILES, config, stored_config, system

LOCAL = {*ANN, "bob"}
LDAP = Target("identity_ldap")
HOOK = Target("notify_webhook", "App")
ISSUER = Target("identity_openid")
URL = "http://127.0.0.1:1"


def withheld(stored, variables):
    export = read_identities(system(FILES | stored_config(stored)), variables, "root")
    return {name for _, name in export.withheld}


@pytest.mark.parametrize(
    ("subsystem", "values", "lost"),
    [
        ("identity_ldap", {"server_addr": "ldap.test"}, LOCAL),
        ("identity_ldap", {"server_addr": "ldap.test", "enable": "off"}, set()),
        ("identity_ldap", {"enable": "on"}, set()),
        ("etcd", {"endpoints": URL}, EVERYONE),
        ("etcd", {"endpoints": URL, "enable": "off"}, EVERYONE),
        ("policy_plugin", {"url": URL}, EVERYONE),
        ("policy_opa", {"url": URL}, EVERYONE),
        ("identity_plugin", {"url": URL}, set()),
        ("identity_openid", {"config_url": URL}, set()),
        ("api", {"root_access": "off"}, {"of-root"}),
        ("api", {"root_access": "true"}, set()),
    ],
)
def test_both_places_withhold_the_same_keys(subsystem, values, lost):
    variables = {f"{subsystem}_{key}".upper(): text for key, text in values.items()}
    assert withheld({Target(subsystem): values}, {}) == lost
    assert withheld({}, variables) == lost


@pytest.mark.parametrize(
    ("stored", "variables", "lost"),
    [
        ({"server_addr": "ldap.test"}, {"IDENTITY_LDAP_ENABLE": "off"}, set()),
        ({"server_addr": "ldap.test"}, {"IDENTITY_LDAP_SERVER_ADDR": ""}, LOCAL),
        ({"server_addr": "ldap.test", "enable": "off"}, {"IDENTITY_LDAP_ENABLE": "on"}, LOCAL),
        ({"enable": "off"}, {"IDENTITY_LDAP_SERVER_ADDR": "ldap.test"}, set()),
        ({}, {"IDENTITY_LDAP_SERVER_ADDR_FILE": "/run/secrets/ldap"}, LOCAL),
        ({}, {"IAM_OPA_URL": URL}, EVERYONE),
    ],
)
def test_variable_overrides_only_its_own_key(stored, variables, lost):
    assert withheld({LDAP: stored}, variables) == lost


@pytest.mark.parametrize(
    ("stored", "variables", "carried"),
    [
        ({Target("site"): {"region": "eu"}}, {}, {"SITE_REGION": "eu"}),
        ({Target("site"): {"region": "eu"}}, {"REGION": "us"}, {}),
        ({Target("site"): {"region": "eu"}}, {"REGION_NAME": "us"}, {"SITE_REGION": "eu"}),
        ({Target("api"): {"cors_allow_origin": "*"}}, {}, {}),
        ({HOOK: {"enable": "off", "endpoint": URL}}, {}, {}),
        ({HOOK: {"enable": "on", "endpoint": URL}}, {"NOTIFY_WEBHOOK_ENABLE_App": "off"}, {}),
        ({HOOK: {"enable": "on", "endpoint": URL, "client_cert": "a.crt"}}, {}, {}),
        (
            {HOOK: {"enable": "off", "endpoint": URL}},
            {"NOTIFY_WEBHOOK_ENABLE_App": "on"},
            {"NOTIFY_WEBHOOK_ENDPOINT_App": URL},
        ),
        ({ISSUER: {"claim_name": "policy"}}, {"IDENTITY_OPENID_CONFIG_URL": URL}, {}),
        (
            {ISSUER: {"enable": "off", "client_secret": "unused"}},
            {"IDENTITY_OPENID_CONFIG_URL": URL},
            {"IDENTITY_OPENID_ENABLE": "off"},
        ),
    ],
)
def test_only_stored_keys_in_effect_are_carried(stored, variables, carried):
    settings = MinioSettings(stored=stored, variables=variables)
    assert settings.stored_as_variables(with_secrets=True) == carried


def test_target_with_secrets_is_either_carried_or_named():
    stored = {HOOK: {"enable": "on", "endpoint": URL, "auth_token": "the-secret"}}
    history = {"history/1.kv": f"notify_webhook:App endpoint={URL}".encode()}
    files = system(stored_config(stored) | history)
    settings = MinioSettings(stored=stored)

    assert server_settings(files, {}, settings.stored_as_variables(with_secrets=True)) == []
    assert settings.stored_as_variables(with_secrets=False) == {}
    assert "'notify_webhook:App'" in server_settings(files)[0]
    assert server_settings(files, {"NOTIFY_WEBHOOK_ENABLE_App": "off"}) == []


def test_other_key_of_a_carried_subsystem_is_named():
    files = config("api", "cors_allow_origin", "https://a.test")
    files = system({"config.json": files, "history/1.kv": b"api requests_max=5"})
    (note,) = server_settings(files, {}, {"API_CORS_ALLOW_ORIGIN": "https://a.test"})
    assert "not carried over: 'api requests_max'." in note


@pytest.mark.parametrize(
    ("target", "values", "is_protection"),
    [
        (Target("api"), {"root_access": "off"}, True),
        (Target("api"), {"root_access": "on", "cors_allow_origin": "https://a.test"}, False),
        (Target("policy_plugin"), {"url": URL}, True),
        (Target("policy_plugin"), {"enable_http2": "on"}, False),
        (Target("audit_webhook", "log"), {"enable": "on", "endpoint": URL}, True),
        (Target("audit_webhook", "log"), {"enable": "off", "endpoint": URL}, False),
        (HOOK, {"enable": "on", "endpoint": URL, "client_cert": "a.crt"}, True),
    ],
)
def test_stored_protection_is_recognized_like_its_variable(target, values, is_protection):
    assert bool(MinioSettings(stored={target: values}).stored_protections()) == is_protection


def test_stored_queue_carries_all_but_its_defaults():
    in_effect = {"enable": "on", "address": "mq:1", "subject": "off", "tls_skip_verify": "on"}
    stored = {Target("notify_nats", "App"): in_effect | {"tls": "off", "queue_limit": "0"}}
    history = {"history/1.kv": b"notify_nats:App address=mq:1 tls=off"}
    files = system(stored_config(stored) | history)
    settings = MinioSettings(stored=stored)

    carried = settings.stored_as_variables(with_secrets=True)
    assert carried == {f"NOTIFY_NATS_{key.upper()}_App": text for key, text in in_effect.items()}
    assert server_settings(files, {}, carried) == []
    assert settings.stored_as_variables(with_secrets=False) == {}
    assert "'notify_nats:App'" in server_settings(files)[0]
