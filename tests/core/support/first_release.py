"""The message formats that a client of the first release can decode."""

from typing import Any, Final

from lessor.core.wire.codec import to_list

FIELDS: Final = {
    43: 4, 60: 5, 61: 1, 62: 8, 63: 2, 64: 4, 65: 1, 66: 1, 67: 0, 68: 0, 69: 2, 70: 14, 71: 5, 90: 13, 111: 3, 115: 3,
    131: 7, 132: 7, 133: 1, 134: 1, 135: 4, 136: 2, 137: 3, 138: 1, 139: 1, 140: 6, 141: 8, 142: 7, 143: 4, 144: 5,
    145: 2, 146: 3, 147: 1, 148: 3, 151: 5,
    # responses to requests that only newer clients send
    178: 3, 190: 3, 191: 3, 195: 3, 196: 2, 197: 3, 201: 2, 205: 1, 206: 3, 216: 2, 223: 4, 226: 2, 227: 7, 228: 5,
    229: 2, 230: 3, 236: 4, 237: 13, 238: 5, 239: 2, 240: 5, 241: 4, 242: 6, 243: 2, 244: 6, 245: 10, 246: 3, 250: 2,
}  # fmt: skip
"""The number of fields in the first release, by code, for everything inside a response, notice or event."""


def _messages_in(value: Any) -> list[tuple[int, int]]:
    """Return the code and field count of a message and of everything nested in it."""
    found = [(to_list(value)[0], len(to_list(value)) - 1)]
    for name in value.__dataclass_fields__:
        field = getattr(value, name)
        for part in field if isinstance(field, tuple) else (field,):
            found += _messages_in(part) if hasattr(part, "__dataclass_fields__") else []
    return found


def check_first_release_fields(message: Any) -> None:
    for code, fields in _messages_in(message):
        assert fields <= FIELDS[code], (code, message)
