"""Everything that is derived from the declaration of a setting agrees with it."""

from click.testing import CliRunner

from sos.cli.commands import sos
from sos.config.loader import load
from sos.config.model import SETTINGS, compared_settings


def test_no_two_settings_share_a_variable():
    assert len({setting.variable for setting in SETTINGS}) == len(SETTINGS)


def test_help_offers_every_setting_except_secrets_and_test_settings():
    words = CliRunner().invoke(sos, ["serve", "--help"]).stdout.split()
    hidden = {setting.key for setting in SETTINGS if setting.option.flag not in words}
    assert {key for key in hidden if not key.startswith("test.")} == {
        "secrets.root_access_key",
        "secrets.root_secret_key",
        "secrets.tls_key_password",
        "secrets.cluster_key",
        "secrets.master_key",
        "secrets.admin_token",
    }
    assert {setting.key for setting in SETTINGS if setting.section == "test"} <= hidden


def test_documented_defaults_take_effect(tmp_path):
    config = load({"data": str(tmp_path), "name": "n1"}, environment={})
    for setting in SETTINGS:
        if not setting.option.default_text:
            assert setting.value_in(config) == setting.default, setting.key


def test_members_report_their_settings_in_the_released_form(tmp_path):
    config = load({"data": str(tmp_path), "name": "n1"}, environment={})
    assert list(compared_settings(config.s3).items())[:7] == [
        ("--s3-domain", ""),
        ("--s3-superset", "false"),
        ("--s3-new-bucket-acl", "enforced"),
        ("--s3-any-region", "true"),
        ("--s3-compat", "aws"),
        ("--s3-sigv2", "true"),
        ("--trusted-proxies", ""),
    ]
