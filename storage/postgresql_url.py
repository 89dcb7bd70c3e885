"""A PostgreSQL connection URL that never displays its password."""

import re
from dataclasses import dataclass, field
from typing import Final, Self

from ..core.errors import BadRequest

EXAMPLE: Final = "postgresql://user:password@host:5432/database"

_HOST: Final = r"(?:\[[0-9A-Fa-f:.%]+\]|[^:@/?#\[\]]*)(?::\d+)?"
_PARAMETER: Final = r"[^=&@#]+=[^=&@#]*"
_URL: Final = re.compile(
    r"(?P<scheme>postgres(?:ql)?://)"
    r"(?:(?P<user>[^:@/?#]*)(?P<password>:[^:@/?#]*)?@)?"
    rf"(?P<hosts>{_HOST}(?:,{_HOST})*)"
    r"/(?P<database>[^/?#@]+)"
    rf"(?P<query>\?{_PARAMETER}(?:&{_PARAMETER})*)?"
)
_INVALID_ESCAPE: Final = re.compile(r"\s|%(?![0-9A-Fa-f]{2})|%00")
_PASSWORD_PARAMETER: Final = re.compile(r"(password=)[^&]*", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class PostgresqlUrl:
    """A validated database URL. `secret` includes the password; `str()` masks it."""

    secret: str = field(repr=False)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Validate a URL. This is stricter than libpq, whose error messages can leak part of an unescaped password.

        Raises:
            BadRequest: the URL is invalid. The message does not include the URL.
        """
        if _URL.fullmatch(text) is None or _INVALID_ESCAPE.search(text):
            raise BadRequest(
                f"must look like {EXAMPLE}, with special characters in the password escaped (@ as %40, / as %2F)"
            )
        return cls(text)

    def __str__(self) -> str:
        match = _URL.fullmatch(self.secret)
        assert match is not None
        login = "" if match["user"] is None else match["user"] + (":***" if match["password"] else "") + "@"
        query = _PASSWORD_PARAMETER.sub(r"\1***", match["query"] or "")
        return f"{match['scheme']}{login}{match['hosts']}/{match['database']}{query}"
