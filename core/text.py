"""Decodes text files that people edit by hand, such as configuration, key and token files."""

from typing import Final

_BOMS: Final = {"\ufeff".encode(encoding): encoding for encoding in ("utf-8", "utf-16-le", "utf-16-be")}
"""The byte order marks that some Windows editors and shells write, and the encoding that each one indicates."""


def decode_file(data: bytes, errors: str = "strict") -> str:
    """Decode a file as UTF-8 or as its byte order mark indicates, and normalize its line endings and spaces.

    `errors` is the same as for `bytes.decode`.
    """
    bom, encoding = next(((bom, name) for bom, name in _BOMS.items() if data.startswith(bom)), (b"", "utf-8"))
    text = data[len(bom) :].decode(encoding, errors)
    # Text pasted from a web page often contains non-breaking spaces, and no setting needs one.
    return text.replace("\r\n", "\n").replace("\r", "\n").replace("\u00a0", " ")
