"""Errors keep their cause apart from their advice."""

from sos.base.errors import EXIT_DAMAGE, FatalStop, JournalDamaged, StartRefused, cause_of
from sos.base.text.advice import REJOIN_ADVICE


def test_message_joins_the_cause_and_the_advice():
    error = StartRefused("no identity", advice="restore it", separator="; ")
    assert str(error) == "no identity; restore it"
    assert (cause_of(error), error.advice) == ("no identity", "restore it")


def test_message_without_advice_is_the_cause():
    for error in (StartRefused("bad page"), FatalStop("bad page", exit_code=EXIT_DAMAGE)):
        assert str(error) == cause_of(error) == "bad page"


def test_damaged_journal_advises_a_rejoin():
    error = JournalDamaged("bad header")
    assert (str(error), error.cause) == (f"bad header: {REJOIN_ADVICE}", "bad header")
