"""A struct's secret fields stay out of its repr."""

import pytest
from msgspec import Struct

from sos.base.text.redaction import repr_without


class Login(Struct, frozen=True, kw_only=True):
    user: str
    password: str

    __repr__ = repr_without("password")


def test_text_of_a_struct_omits_its_secret():
    login = Login(user="ada", password="hunter2")
    assert repr(login) == str(login) == f"{login}" == "Login(user='ada')"


def test_secret_stays_hidden_in_a_subclass_and_in_an_enclosing_struct():
    class AdminLogin(Login, frozen=True, kw_only=True):
        level: int

    class Target(Struct, frozen=True):
        logins: tuple[Login, ...]

    target = Target((AdminLogin(user="ada", password="hunter2", level=1),))
    assert repr(target) == "Target(logins=(AdminLogin(user='ada', level=1),))"


def test_renamed_secret_fails_instead_of_being_shown():
    class Renamed(Struct, frozen=True):
        passphrase: str

        __repr__ = repr_without("password")

    with pytest.raises(KeyError, match="password"):
        repr(Renamed("hunter2"))
