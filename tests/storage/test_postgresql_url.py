"""PostgreSQL URLs never reveal any part of the password, whether formatted or in errors."""

import pytest

from lessor.core.errors import BadRequest
from lessor.storage.postgresql_url import PostgresqlUrl


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("postgresql://h/db", "postgresql://h/db"),
        ("postgres://me@h:5433/db", "postgres://me@h:5433/db"),
        ("postgresql://me:secret%2F1@h1:5432,h2/db", "postgresql://me:***@h1:5432,h2/db"),
        ("postgresql://me:secret@[::1]:5432/db", "postgresql://me:***@[::1]:5432/db"),
        ("postgresql:///db?host=/run/postgresql&password=secret", "postgresql:///db?host=/run/postgresql&password=***"),
        (
            "postgresql://h/db?sslpassword=secret&sslmode=verify-full",
            "postgresql://h/db?sslpassword=***&sslmode=verify-full",
        ),
    ],
)
def test_str_masks_the_password(text: str, masked: str) -> None:
    url = PostgresqlUrl.parse(text)
    assert str(url) == masked
    assert url.secret == text
    assert "secret" not in repr(url)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "secret",
        "mysql://me:secret@h/db",
        "postgresql://me:secret@h",
        "postgresql://me:secret@h/",
        "postgresql://me:secret@h:port/db",
        "postgresql://me:sec/ret@h/db",
        "postgresql://me:12/secret@h/db",
        "postgresql://me:sec@ret@h/db",
        "postgresql://me:sec?ret@h/db",
        "postgresql://me:sec#ret@h/db",
        "postgresql://me:sec ret@h/db",
        "postgresql://me:sec%ret@h/db",
        "postgresql://me:secret%00@h/db",
        "postgresql://me@h/db?password=sec=ret",
        "postgresql://me@h/db?secret",
        "postgresql://me@h/db#secret",
    ],
)
def test_an_invalid_url_is_rejected_without_being_quoted(text: str) -> None:
    """libpq would quote part of an unescaped password."""
    with pytest.raises(
        BadRequest, match=r"^must look like postgresql://user:password@host:5432/database, with "
    ) as error:
        PostgresqlUrl.parse(text)
    assert "ret" not in str(error.value)
