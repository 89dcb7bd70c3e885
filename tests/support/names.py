"""A name that releases up to 0.5.0 reject."""

UNICODE_NAME = "\ufeff10\u202fAM\xa0\u200c\u202e\u2028\ue000\uffff\U0010ffff\u3000"
"""It has one character of each kind, and ends in one that `strip` would remove."""

ESCAPED_NAME = r"\ufeff10\u202fAM\xa0\u200c\u202e\u2028\ue000\uffff\U0010ffff\u3000"
