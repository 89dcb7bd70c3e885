"""A name that releases up to 0.5.0 reject."""

UNICODE_NAME = "\ufeff10\u202fAM\xa0\u200c\u202e\u2028\ue000\uffff\U0010ffff\u3000"
"""It has one character of each kind, and ends in one that `strip` would remove."""

ESCAPED_NAME = r"\ufeff10\u202fAM\xa0\u200c\u202e\u2028\ue000\uffff\U0010ffff\u3000"

_ORDINARY = ["two  spaces", "山田\u3000太郎", "می\u200cخواهم", "👩\u200d💻"]  # noqa: RUF001 - Persian

SPELLINGS = [
    *[((name,), name, name) for name in _ORDINARY],
    (("pay\u200cday",), r"pay\u200cday", r"'pay\u200cday'"),
    (("10\xa0AM",), r"10\xa0AM", r"'10\xa0AM'"),
    ((" padded ",), r"\x20padded\x20", "' padded '"),
    ((r"bin\x64",), r"bin\x64", r"bin\x64"),
    ((r"no\xa0escape",), r"no\x5cxa0escape", r"no\xa0escape"),
    (("a/b",), "'a/b'", "'a/b'"),
    (("/a/b",), "'/a/b'", "'/a/b'"),
    ((r"/a\/b",), r"'/a\/b'", r"'/a\\/b'"),
    (("a", "b"), "/a/b", "/a/b"),
    (("a/b", "c\u200b"), r"/a\/b/c\u200b", r"'/a\\/b/c\u200b'"),
    (("dom\\user", "c"), r"/dom\\user/c", r"/dom\\user/c"),
]
"""Paths, each as the dashboard and the CLI show it."""
