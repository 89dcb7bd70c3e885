"""`lessor keys`: makes keys for nodes and clients, and says what each client may do."""

import argparse
import os
import string
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from ...client.access import KeyRight, KeyRule
from ...core.errors import BadRequest
from ...core.wire.access import Right
from ...transport.security.keys import is_key, make_key, read_public, service_keys
from .. import exit_codes
from ..lists import print_list
from ..names import read_path
from ..options import (
    Choice,
    add_endpoints,
    add_group,
    add_json,
    add_namespace,
    add_request_timeout,
    client,
    whole,
    word,
)
from ..output import complain, print_json, printable
from ..parser import Commands, Parser

GROUP_SUMMARY: Final = "Make keys for nodes and clients, and say what each client may do."
GROUP_EXAMPLES: Final = """
lessor keys new service node-1 node-2 node-3 alice
lessor keys allow bob --public bob.pub --right hold --namespace reports
lessor serve --keys ./keys --node-id 1 --cluster 1=tcp://127.0.0.1:7411 --data ./node1
lessor status --key ./keys/alice.key
"""
NEW_SUMMARY: Final = (
    "Make a key for each NAME: a private file NAME.key and a public file NAME.pub. Print the public keys."
)
NEW_NOTES: Final = """
The key `service` is the same on all nodes: by it clients know them. `node-N` is the key of node N. Any other name is a
client's.

A node needs a directory with service.key, its own node-N.key, and the public files of all nodes and clients. It notices
within a second when public files are added, changed or removed. A client needs only its own private file.

With --replace the former public key stays in the public file, and is valid until you delete its line.
"""
NEW_EXAMPLES: Final = """
lessor keys new service node-1 node-2 node-3 alice     for a cluster of three nodes, and a client
lessor keys new bob --service service.pub              on the machine of a client: then copy bob.pub to the nodes
lessor keys new alice --replace                        a new key for alice; the old one stays valid
"""
LIST_SUMMARY: Final = "List the clients whose keys the cluster itself keeps, and what they may do."
LIST_NOTES: Final = """
Clients whose public files are in the directories of the nodes are not listed. They may do everything. SESSIONS, CLAIMS,
REQUESTS/S and BYTES are quotas; a dash means that there is no limit. STORED counts against BYTES.
"""
LIST_EXAMPLES: Final = """
lessor keys list
lessor keys list --json | jq -r '.keys[].name'
"""
RIGHTS: Final = """
The rights, of which each includes those before it:

  see      read leases, queues, registers and events
  hold     acquire, renew and release leases, and write registers
  manage   break leases, end sessions, erase registers without a lease, and change semaphores, pins and namespaces
  operate  change keys, make backups, hand over the leadership, and all else that concerns the whole cluster

Changes are in force on all nodes at once. A right holds in --namespace, with --under only for a path and what is under
it, with --all everywhere. A key whose public file is in the directories of the nodes may do everything in any case.
"""
ALLOW_SUMMARY: Final = "Let the client NAME connect with a public key, give it a right, or change its quota."
ALLOW_EXAMPLES: Final = """
lessor keys allow bob --public bob.pub --right hold --namespace reports
lessor keys allow bob --right see --all
lessor keys allow ci --public ci.pub --right hold --under builds/nightly
lessor keys allow ci --sessions 20 --claims 100 --requests 500
"""
REVOKE_SUMMARY: Final = "Take a public key or a right away from the client NAME; without both, all that it has."
REVOKE_EXAMPLES: Final = """
lessor keys revoke bob                                 bob cannot connect any more
lessor keys revoke bob --right hold --namespace reports
lessor keys revoke bob --public old.pub                only this key of bob's
"""
NOT_REVOKED: Final = (
    "name a right exactly as `lessor keys list` shows it, with --under if it has a path. A key in a file of the nodes "
    "is revoked by deleting that file"
)
QUOTAS: Final = {
    "sessions": "the highest number of sessions of this client",
    "claims": "the highest number of leases that it holds and waits for",
    "requests": "the highest number of requests a second",
    "bytes": "the highest number of bytes that it stores",
}
CODES: Final = "0 1 2 74 121 128+N"
RIGHT_NAMES: Final = [right.name.lower() for right in Right]


def register(commands: "Commands[Parser]") -> None:
    """Add the commands to the command line."""
    group = add_group(commands, "keys", "make keys, and say what clients may do", GROUP_SUMMARY, GROUP_EXAMPLES)
    parser = group.add_parser(
        "new", help="make keys", summary=NEW_SUMMARY, notes=NEW_NOTES, examples=NEW_EXAMPLES, codes="0 2 74"
    )
    parser.name("the names of the keys", several=True)
    parser.option("--keys", metavar="DIR", read=word, default="keys", shown="./keys", help="where to write the files")
    parser.option(
        "--service", metavar="KEY", read=word, shown="that in DIR", help="the public key of the service, or its file"
    )
    parser.switch("--replace", help="replace keys that exist")
    parser.set_defaults(run=run_new, parser=parser)

    parser = group.add_parser(
        "list", help="list keys and rights", summary=LIST_SUMMARY, notes=LIST_NOTES, examples=LIST_EXAMPLES, codes=CODES
    )
    _finish(parser, run_list)

    for name, help_, summary, examples, run in (
        ("allow", "give a client a key or a right", ALLOW_SUMMARY, ALLOW_EXAMPLES, run_allow),
        ("revoke", "take them away", REVOKE_SUMMARY, REVOKE_EXAMPLES, run_revoke),
    ):
        parser = group.add_parser(name, help=help_, summary=summary, notes=RIGHTS, examples=examples, codes=CODES)
        parser.name("the name of the client's key")
        parser.option("--public", metavar="KEY", read=word, default="", shown="none", help="a public key, or its file")
        parser.option("--right", metavar="RIGHT", read=Choice(*RIGHT_NAMES), shown="none", help=", ".join(RIGHT_NAMES))
        add_namespace(parser)
        parser.option("--under", metavar="PATH", read=read_path, shown="all", help="only on this path and under it")
        parser.switch("--all", help="in every namespace")
        if name == "allow":
            for quota, text in QUOTAS.items():
                zero = "a quarter of all, if it has another quota" if quota in ("bytes", "sessions") else "any number"
                parser.option(f"--{quota}", metavar="N", read=whole, shown="as before", help=f"{text}; 0 for {zero}")
        _finish(parser, run)


def _finish(parser: Parser, run: Any) -> None:
    add_endpoints(parser)
    add_request_timeout(parser, 10.0)
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def _public_keys(text: str) -> list[str]:
    """Return a public key that was given as it is, or those in the file with this name."""
    if not text:
        return [""]
    if is_key(text):
        return [text]
    if not os.path.lexists(text) and all(digit in string.hexdigits for digit in text):
        raise BadRequest(f"a public key must have 64 hexadecimal digits, got {len(text)}")
    keys = read_public(Path(text))
    if not keys:
        raise BadRequest(f"{text} has no public key")
    return keys


def run_list(options: argparse.Namespace) -> int:
    """List the rules."""
    with client(options) as service:
        found = service.keys()
    rows = [
        [
            rule.name,
            len(rule.keys),
            *[getattr(rule, name) or "-" for name in QUOTAS],
            rule.bytes_used,
            format_rights(rule),
        ]
        for rule in found
    ]
    nothing = "the cluster keeps no keys; those in files of the nodes may do everything"
    numbers = ["KEYS", "SESSIONS", "CLAIMS", "REQUESTS/S", "BYTES", "STORED"]
    header = ["NAME", *numbers, "RIGHTS"]
    return print_list(options, "keys", map(asdict, found), header, rows, numbers=numbers, nothing=nothing)


def format_rights(rule: KeyRule) -> str:
    """Return the rights of a client, for people."""
    return "; ".join(map(_shown, rule.rights)) or "none"


def _shown(right: KeyRight) -> str:
    if right.namespace is None:
        return f"{right.right} everywhere"
    return f"{right.right} /{printable('/'.join(right.path))} in {printable(right.namespace)}"


def run_allow(options: argparse.Namespace) -> int:
    """Add keys and a right, and change the quota."""
    quota = {name: getattr(options, name) for name in QUOTAS}
    if not options.public and options.right is None and set(quota.values()) == {None}:
        raise BadRequest("give --public, --right, or a quota such as --claims")
    return _change(options, "allowed", "nothing new", **quota)


def run_revoke(options: argparse.Namespace) -> int:
    """Remove keys and a right, or everything."""
    return _change(options, "revoked", "had no such key or right")


def _change(options: argparse.Namespace, done: str, nothing: str, **quota: int | None) -> int:
    # Without these checks, more would be given or taken away than the command says.
    allows, in_namespace = options.subcommand == "allow", "namespace" in options.on_command_line
    if options.right is None and (options.under or options.all or (in_namespace and not allows and not options.public)):
        raise BadRequest("--namespace, --under and --all say where a right holds: give --right, too")
    if options.right == "operate" and allows and in_namespace:
        raise BadRequest("the right to operate is for the whole cluster: omit --namespace, or give --right manage")
    namespace = None if options.all else options.namespace
    with client(options) as service:
        change = service.allow_key if allows else service.revoke_key
        changed = False
        for key in _public_keys(options.public):
            changed |= change(options.name, key, right=options.right, namespace=namespace, under=options.under, **quota)
    if options.json:
        print_json({"name": options.name, "changed": changed})
    else:
        print(f"{done if changed else nothing}: {printable(options.name)}")
        if not changed and not allows:
            complain("keys revoke", NOT_REVOKED)
    return exit_codes.OK


def run_new(options: argparse.Namespace) -> int:
    """Make the keys."""
    directory = Path(options.keys)
    services = _public_keys(options.service) if options.service else []
    for name in options.name:
        try:
            private, public = make_key(directory, name, services=services, replace=options.replace)
        except OSError as error:
            raise BadRequest(f"cannot write the key {name!r} to {directory}: {error.strerror}") from None
        print(f"{public} {name} (private: {private})")
    if not services and (outdated := service_keys(directory)[1]):
        complain("keys new", f"warning: {outdated}")
    return exit_codes.OK
