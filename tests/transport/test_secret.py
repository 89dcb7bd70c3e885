"""Reading the shared secret, and deriving keys from it."""

import base64
from pathlib import Path

import pytest
from zmq.utils import z85

from lessor import BadRequest
from lessor.core import limits
from lessor.transport.security import secret as module
from lessor.transport.security.keys import (
    HIDDEN,
    Identity,
    generate_credentials,
    parse_key_text,
    read_client_credentials,
    redact,
    z85_to_hex,
)
from lessor.transport.security.secret import derive_key, find_node_keys, find_secret, parse_secret

OLD, NEW = "0123456789abcdef" * 2, "fedcba9876543210" * 4


def test_the_derivation_is_hkdf(monkeypatch):
    monkeypatch.setattr(module, "_SALT", b"")  # RFC 5869, test case 3
    expected = "8da4e775a563c18f715f802a063c5a31b8a11f5c5ee1879ec3454e5f3c738d2d"
    assert z85.decode(derive_key(b"\x0b" * 22, "")).hex() == expected


def test_the_derivation_never_changes():
    """Computed with `openssl kdf -keylen 32 -kdfopt digest:SHA256 -kdfopt salt:... -kdfopt info:NAME HKDF`."""
    keyring = parse_secret(OLD, "test").derive_keyring(2)
    operator = parse_secret(OLD, "test").derive_credentials(module.OPERATOR)
    assert [z85_to_hex(key) for key in (keyring.service_secret, keyring.credentials.secret, operator.secret)] == [
        "fb782a1c9bebcb3307449b07515766d7018da84a2c5beee11f7f9984fe267a9f",
        "a41d244550c185c20441b3c05fff6ebba745e383286519cff6c971ec58e38491",
        "5827b75f88ef54daac166a7e20c21242c3aa60c526f5601abc2f83f15e33a97e",
    ]


def test_each_key_opens_only_its_own_ports():
    keyring = parse_secret(f"{NEW},{OLD}", "test").derive_keyring(1)
    last = f"node-{limits.SECRET_NODE_ID_MAX}"

    def identify(text, name):
        public = parse_secret(text, "test").derive_credentials(name).public.decode()
        return keyring.identify(public, client=True), keyring.identify(public, client=False)

    for text in (OLD, NEW):
        assert identify(text, "operator") == (Identity("operator"), None)
        assert identify(text, last) == (None, Identity(last))
        assert identify(text, "service") == identify(text, "shop") == (None, None)
    assert identify(OLD + "0", "operator") == identify(OLD + "0", "node-2") == (None, None)
    with pytest.raises(BadRequest, match="use a node ID of at most"):
        keyring.require_member_keys([1, limits.SECRET_NODE_ID_MAX + 1])


def test_the_first_value_is_used_and_both_are_trusted():
    new, old, both = (parse_secret(text, "test").derive_credentials("operator") for text in (NEW, OLD, f"{NEW},{OLD}"))
    assert (both.secret, both.service_keys) == (new.secret, new.service_keys + old.service_keys)


@pytest.mark.parametrize("text", [f" {NEW} , {OLD}\n", f"{NEW}\r\n{OLD}\r\n", f"{NEW},{OLD},", f"\n{NEW},\n\t{OLD}"])
@pytest.mark.parametrize("encoding", [None, "utf-8", "utf-8-sig", "utf-16"])
def test_whitespace_and_encodings_do_not_change_the_secret(monkeypatch, tmp_path, text, encoding):
    if encoding:
        (tmp_path / "secret").write_bytes(text.encode(encoding))
    monkeypatch.setenv(*(("LESSOR_SECRET_FILE", str(tmp_path / "secret")) if encoding else ("LESSOR_SECRET", text)))
    assert find_secret().values == (NEW.encode(), OLD.encode())


@pytest.mark.parametrize("text", [OLD[1:], f" {OLD[1:]} ", " ", ",", f"{NEW},{OLD[1:]}", f"{NEW},{OLD},{OLD}0"])
def test_an_unusable_secret_is_refused_with_the_command_that_makes_one(monkeypatch, text):
    monkeypatch.setenv("LESSOR_SECRET", text)
    with pytest.raises(BadRequest, match="openssl rand -hex 32"):
        find_secret()


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("${MY_APPLICATION_LESSOR_SECRET_VALUE}", "no shell has expanded"),
        ("$MY_APPLICATION_LESSOR_SECRET_VALUE", "no shell has expanded"),
        ("$(openssl rand -hex 32)", "no shell has expanded"),
        ("$(head -c 32 /dev/urandom | base64 -w0)", "no shell has expanded"),
        ("${{ secrets.THE_SECRET_OF_THE_LOCK_SERVICE }}", "no shell has expanded"),
        (f'"{NEW}"', "quotes"),
        (f"'{NEW},{OLD}'", "quotes"),
        (f"{Path(__file__).parent}/secrets/lessor_cluster_secret", "the path in LESSOR_SECRET_FILE"),
    ],
    ids=range(8),
)
def test_text_that_only_stands_for_a_secret_is_refused(text, cause):
    with pytest.raises(BadRequest, match=cause):
        parse_secret(text, "LESSOR_SECRET")


def test_generated_secrets_are_accepted(rng):
    for _ in range(2000):
        parse_secret(base64.b64encode(rng.randbytes(32)).decode(), "test")
        parse_secret("".join(rng.choices("abcdefghijklmnopqrstuvwxyz0123456789!@#$%^&*(-_=+)", k=32)), "test")


@pytest.mark.parametrize("content", [None, b"", b"\n", bytes(range(128, 200)), b"a" * 70_000], ids=range(5))
def test_an_unusable_file_never_means_no_secret(monkeypatch, tmp_path, content):
    if content is not None:
        (tmp_path / "secret").write_bytes(content)
    monkeypatch.setenv("LESSOR_SECRET_FILE", str(tmp_path / "secret"))
    with pytest.raises(BadRequest, match="LESSOR_SECRET_FILE"):
        find_secret()


def test_a_node_has_one_source_of_keys(monkeypatch, tmp_path):
    monkeypatch.setenv("LESSOR_SECRET", "")
    assert (find_node_keys(None), find_node_keys(tmp_path)) == (None, tmp_path)
    monkeypatch.setenv("LESSOR_SECRET", OLD)
    with pytest.raises(BadRequest, match="either LESSOR_SECRET or --keys"):
        find_node_keys(tmp_path)
    monkeypatch.setenv("LESSOR_SECRET_FILE", "secret")
    with pytest.raises(BadRequest, match="both LESSOR_SECRET and LESSOR_SECRET_FILE"):
        find_node_keys(None)


def test_a_key_line_holds_the_whole_key(tmp_path):
    key = generate_credentials("shop@eu.1", parse_secret(f"{NEW},{OLD}", "test").derive_credentials("x").service_keys)
    line = key.to_line()
    assert parse_key_text(f" {line}\r\n", "") == key
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(line + "\n")
    assert read_client_credentials(tmp_path / "key").to_line() == line
    for mangled in (line[:-1], line[:40], line.rsplit(":", 2)[0], f'"{line}"', "lessor-key:", f"{line} {line}"):
        with pytest.raises(BadRequest, match="lessor keys issue"):
            parse_key_text(mangled, "LESSOR_KEY")


def test_only_what_cannot_be_a_secret_is_shown(tmp_path, rng):
    (tmp_path / NEW).touch()
    for path in (
        tmp_path / NEW,
        tmp_path / "typo",
        tmp_path / f"not/mounted/{OLD}",
        f"/{NEW}/shop.key",
        "keys/shop",
        "",
    ):
        assert redact(path) == str(path)
    for text in (OLD, f"/{OLD[1:]}", Path(OLD).absolute(), "lessor-key:shop:01", f"x secret {NEW} a.key"):
        assert redact(text) == HIDDEN
    assert {redact(base64.b64encode(rng.randbytes(24)).decode()) for _ in range(500)} == {HIDDEN}


COMMENTS = [
    "# Written by configuration management. Do not edit.",
    "; Written by configuration management. Do not edit.",
    "// Written by configuration management. Do not edit.",
    "/* Written by configuration management. Do not edit. */",
    "-- Written by configuration management. Do not edit.",
    "<!-- Written by configuration management. Do not edit. -->",
    "#Written\tby\tconfiguration\tmanagement",
    "#\u00a0Written\u00a0by\u00a0configuration\u00a0management",
    "#Written-by-configuration-management, so please do not edit this file by hand",
    "# short",
    "#",
    "#" * 40,
    ";" + "-=" * 20,
]


@pytest.mark.parametrize("comment", COMMENTS, ids=range(len(COMMENTS)))
@pytest.mark.parametrize("encoding", [None, "utf-8", "utf-8-sig", "utf-16"])
def test_a_comment_is_refused_by_its_line_number(monkeypatch, tmp_path, comment, encoding):
    for text, line in (
        (comment, 1),
        (f"{comment}\n{NEW}\n", 1),
        (f"\ufeff{comment}\r\n{NEW}\r\n", 1),  # `$(cat FILE)` keeps the byte order mark
        (f"{NEW}\r\n\r\n \t{comment} \r\n", 3),
        (f"{NEW}\n{comment}\n{OLD}\n", 2),
        (f"{NEW}, {comment}", 1),
    ):
        variable = "LESSOR_SECRET_FILE" if encoding else "LESSOR_SECRET"
        (tmp_path / "secret").write_bytes(text.encode(encoding or "utf-8"))
        monkeypatch.setenv(variable, str(tmp_path / "secret") if encoding else text)
        with pytest.raises(BadRequest, match=f"line {line} of .*{variable} .*comment.*delete") as refusal:
            find_secret()
        assert not any(part in str(refusal.value) for part in (NEW[:8], OLD[:8], "Written"))


@pytest.mark.parametrize("start", ["#", ";", "//x", "--"])
@pytest.mark.parametrize("separator", [",", " , ", "\n", " \r\n\t"])
def test_a_random_secret_may_start_like_a_comment(start, separator):
    values = (start + NEW, start + OLD)
    assert parse_secret(f" {separator.join(values)} \n", "test").values == tuple(map(str.encode, values))
