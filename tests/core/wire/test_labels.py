"""The label in a session's description, which names its holder and host."""

from lessor.core.wire.labels import add_label


def test_a_description_that_has_a_label_keeps_it() -> None:
    labelled = add_label("nightly report", "cron", "web-1")
    assert labelled != "nightly report"
    assert add_label(labelled, "another", "web-2") == labelled
