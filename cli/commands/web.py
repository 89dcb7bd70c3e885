"""`lessor web`: serves the web application beside the nodes, until it is told to stop."""

import argparse
import ipaddress
import logging
import signal
import socket
from collections.abc import Callable
from typing import Any, Final

from ...core import limits
from ...transport.fd_limits import raise_limit
from ...transport.ports import listen, url_of
from .. import exit_codes
from ..errors import ServerMissing
from ..log import Log, add_log_format
from ..options import add_endpoints, host, port, whole, word
from ..parser import Commands, Parser, variable_of

SUMMARY = "Serve a dashboard, leases over HTTP for scripts, and locks for clients of Locktopus."
NOTES = """
It is a client of the nodes: run it beside them, as often as you like. Locks outlive it for their abandon timeout.
SIGTERM and Ctrl-C stop it.

Whoever reaches its port can take and break locks, unless it has an access token: in a file, or in the environment
variable LESSOR_ACCESS_TOKEN. Scripts send the token with each request, and browsers log in with it.

Browsers may use it only from its own pages, and only by an IP address, as localhost or by the name of this machine. For
any other name, such as that of a proxy, give --origin.
"""
EXAMPLES = """
lessor web                                                   at http://127.0.0.1:9009
lessor web --host 0.0.0.0 --origin https://locks.example.com --access-token-file web.token
LOCKTOPUS_PORT=9010 lessor web --log-locks yes               with the settings of Locktopus
"""

PACKAGES: Final = frozenset({"starlette", "uvicorn", "websockets"})
VARIABLES: Final = "LOCKTOPUS_"
"""The variables of these options are those of Locktopus. LESSOR_PORT is set by Kubernetes, and has another meaning."""

CLOSE_S: Final = 3
"""How long the end waits for clients that do not close their connections."""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "web",
        help="serve a dashboard and an HTTP API",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2",
        failure="the port is in use, or the host is not of this machine",
    )
    add_endpoints(parser)
    parser.option(
        "--origin", metavar="LIST", read=_origins, default=[], shown="none", repeated=True, help="websites to allow"
    )
    parser.option(
        "--access-token-file",
        metavar="FILE",
        read=word,
        shown="none",
        help="a file with the token to ask everybody for",
    )
    parser.option(
        "--path-prefix",
        metavar="PATH",
        read=word,
        shown="none",
        help="serve everything under this path, for a proxy that does not remove it",
    )
    add_log_format(parser)
    for flags, metavar, read, default, text in SETTINGS:
        variable = variable_of(flags[-1], VARIABLES)
        parser.option(
            *flags, metavar=metavar, read=read, default=read(default), shown=default, help=text, variable=variable
        )
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Serve until a signal comes."""
    try:
        import uvicorn
        import websockets  # noqa: F401 - uvicorn would go on without WebSocket

        from ...web import make_app
        from ...web.auth import read_token
    except ModuleNotFoundError as error:
        missing = str(error.name).partition(".")[0]
        if missing not in PACKAGES:
            raise
        raise ServerMissing(f'{missing} is not installed; run: pip install "lessor[web]"') from None
    token = read_token(options.access_token_file)
    app = make_app(
        options.endpoints,
        origins=options.origin,
        abandon_timeout=options.default_abandon_timeout / 1000,
        stats_interval=options.stats_interval,
        access_token=token,
        path_prefix=options.path_prefix or "",
    )
    log = Log("web", options.log_format)
    log.start("info")
    logging.getLogger("uvicorn").setLevel(logging.CRITICAL)  # it calls it an error if a client does not close
    logging.getLogger("lessor.web.clients").setLevel(logging.INFO if options.log_clients else logging.WARNING)
    logging.getLogger("lessor.web.locks").setLevel(logging.INFO if options.log_locks else logging.WARNING)
    raise_limit()
    config = uvicorn.Config(
        app,
        log_config=None,
        access_log=False,
        server_header=False,
        ws_max_size=limits.WEB_MESSAGE_BYTES_MAX,
        timeout_graceful_shutdown=CLOSE_S,
    )
    listener = listen(options.host, options.port, "choose another --port or --host", backlog=2_048)

    class Server(uvicorn.Server):
        async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
            await app.state.stop()
            await super().shutdown(sockets)

    server = Server(config)

    def stop(_number: int, _frame: Any) -> None:
        server.should_exit = True

    # uvicorn handles them itself while it runs, and raises them again at its end
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, stop)
    if warning := exposure(listener.getsockname()[0], token):
        log.say(warning, logging.WARNING)
    log.say(f"listening at {url_of(listener)}", logging.INFO)
    server.run([listener])
    return exit_codes.OK


def exposure(address: str, token: str | None) -> str:
    """Return a warning if others reach this address and nobody asks them for a token, "" otherwise."""
    if token is not None or ipaddress.ip_address(address).is_loopback:
        return ""
    return (
        "whoever reaches this port can take and break locks: give --access-token-file or LESSOR_ACCESS_TOKEN, "
        "or keep the port closed to strangers"
    )


def _origins(text: str) -> list[str]:
    return [part.strip() for part in text.split(",") if part.strip()]


# --- the settings of Locktopus ---------------------------------------------------------------------------------------


def _switch(text: str) -> bool:
    if text.lower() in ("true", "1", "yes", "y", "on"):
        return True
    if text.lower() in ("false", "0", "no", "n", "off"):
        return False
    raise argparse.ArgumentTypeError(f"must be yes or no, got {text!r}")


def _milliseconds(text: str) -> int:
    number = whole(text)
    if number > limits.ABANDON_TIMEOUT_MS_MAX:
        raise argparse.ArgumentTypeError(f"must be between 0 and {limits.ABANDON_TIMEOUT_MS_MAX}, got {text!r}")
    return number


SETTINGS: Final[tuple[tuple[tuple[str, ...], str, Callable[[str], Any], str, str], ...]] = (
    (("-H", "--host"), "HOST", host, "127.0.0.1", "where to listen; 0.0.0.0 for all addresses"),
    (("-p", "--port"), "PORT", port, "9009", "the port; 0 for a free one"),
    (("--log-clients",), "YES|NO", _switch, "no", "log each connection"),
    (("--log-locks",), "YES|NO", _switch, "no", "log each lock"),
    (("--stats-interval",), "SECONDS", whole, "0", "log how much is locked this often; 0 for never"),
    (
        ("--default-abandon-timeout",),
        "MS",
        _milliseconds,
        "60000",
        "how long a lock outlives its connection if the client does not say",
    ),
)
"""Each by its flags, what it takes, how that is read, its default and its help."""
