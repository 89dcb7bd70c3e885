"""`lessor web`: run the web application, which is a client of the cluster."""

import argparse
import ipaddress
import logging
import signal
import socket
from collections.abc import Awaitable, Callable
from typing import Any, Final

from ...core import limits
from ...platforms.fd_limits import raise_fd_limit
from ...transport.ports import format_listener_url, listen, normalize_address
from .. import exit_codes
from ..errors import guard_import
from ..health_file import HealthFile
from ..log import CommandLog, add_log_format
from ..options import EndpointList, add_endpoints, bounded_int, host, non_empty_str, non_negative_int, port
from ..parser import Commands, Parser, env_var_for

SUMMARY = "Serve a dashboard, an HTTP lease API for scripts, and a lock API for Locktopus clients."
NOTES = """
The web server is a client of the cluster, so you can run any number of instances alongside the nodes. If it stops,
locks are kept for their abandon timeout. Stop it with SIGTERM or Ctrl-C.

Prometheus can scrape /metrics to learn whether the jobs and spreads are running; see docs/operations/work.md#alerting.

Anyone who can reach the port can acquire and break locks unless you set an access token, either in a file or in the
LESSOR_ACCESS_TOKEN environment variable. Scripts send the token with each request, and browsers log in with it. A
login lasts for 12 hours. To end all logins, change the token.

Browser requests are accepted only from the server's own pages. Every request must address it by IP address, as
localhost or by this machine's host name. Use --origin to allow any other name, such as that of a proxy.

A Locktopus client that ignores pings for 20 seconds is disconnected. Its abandon timeout can be at most a day. If the
web server itself dies, freeing a lock can take 1.5 times that timeout plus 3 seconds, or 10 seconds if that is longer.
On an error or a lost lock, the server sends `communication error: ...` and closes with code 3000, giving the error's
code as the reason. A rejected handshake has that code in the header Lessor-Error-Code.
"""
EXAMPLES = """
lessor web                                                   at http://127.0.0.1:9009
lessor web --host '*' --origin https://locks.example.com --access-token-file web.token
LOCKTOPUS_PORT=9010 lessor web --log-locks yes               with Locktopus settings
"""

ENV_PREFIX: Final = "LOCKTOPUS_"
"""The options in `LOCKTOPUS_OPTIONS` use the environment variables of Locktopus, a lock server whose API this
command also serves. With the usual prefix, LESSOR_PORT would clash with a variable that Kubernetes sets."""

SHUTDOWN_TIMEOUT_S: Final = 3
"""How long shutdown waits for clients to close their connections."""

KEEPALIVE_TIMEOUT_S: Final = 620
"""How long an idle connection stays open. A balancer must close it first, or a request that crosses the close gets 502.
Most keep theirs for 60 seconds, and some for 600."""


def register(commands: "Commands[Parser]") -> None:
    parser = commands.add_parser(
        "web",
        help="serve a dashboard and an HTTP API",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2",
        failure="the port is in use, or --host is not an address of this machine",
    )
    add_endpoints(parser)
    parser.option(
        "--origin",
        metavar="LIST",
        parse=_parse_origins,
        default=[],
        default_text="none",
        repeated=True,
        help="additional origins to allow",
    )
    parser.option(
        "--access-token-file",
        metavar="FILE",
        parse=non_empty_str,
        default_text="none",
        help="require the access token in this file",
    )
    parser.option(
        "--path-prefix",
        metavar="PATH",
        parse=non_empty_str,
        default_text="none",
        help="serve everything under this path, for proxies that do not strip the prefix",
    )
    add_log_format(parser)
    for flags, metavar, convert, default, text in LOCKTOPUS_OPTIONS:
        env_var = env_var_for(flags[-1], ENV_PREFIX)
        parser.option(
            *flags,
            metavar=metavar,
            parse=convert,
            default=convert(default),
            default_text=default,
            help=text,
            env_var=env_var,
        )
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    health = HealthFile()
    with guard_import("web", "starlette", "uvicorn", "websockets"):
        import uvicorn
        import websockets  # noqa: F401 - uvicorn would run without WebSocket support

        from ...web import make_app
        from ...web.auth import read_token
    token = read_token(options.access_token_file)
    app = make_app(
        options.endpoints.to_argument() if isinstance(options.endpoints, EndpointList) else options.endpoints,
        origins=options.origin,
        abandon_timeout=options.default_abandon_timeout / 1000,
        stats_interval=options.stats_interval,
        access_token=token,
        path_prefix=options.path_prefix or "",
    )
    log = CommandLog("web", options.log_format)
    log.start("info")
    logging.getLogger("uvicorn").setLevel(logging.CRITICAL)  # it logs unclosed connections as errors
    logging.getLogger("lessor.web.clients").setLevel(logging.INFO if options.log_clients else logging.WARNING)
    logging.getLogger("lessor.web.locks").setLevel(logging.INFO if options.log_locks else logging.WARNING)
    raise_fd_limit()
    config = uvicorn.Config(
        app,
        log_config=None,
        access_log=False,
        server_header=False,
        ws_max_size=limits.WEB_MESSAGE_BYTES_MAX,
        timeout_keep_alive=KEEPALIVE_TIMEOUT_S,
        timeout_graceful_shutdown=SHUTDOWN_TIMEOUT_S,
    )
    config.load()
    config.loaded_app = _unmap_clients(config.loaded_app)  # before uvicorn compares them with FORWARDED_ALLOW_IPS
    listener = listen(options.host, options.port, "choose another --port or --host", backlog=2_048)

    class Server(uvicorn.Server):
        async def on_tick(self, counter: int) -> bool:
            health.report_alive()  # from the event loop, so that the reports stop if it hangs
            return await super().on_tick(counter)

        async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
            await app.state.stop()
            await super().shutdown(sockets)

    server = Server(config)

    def stop(_signum: int, _frame: Any) -> None:
        server.should_exit = True

    # uvicorn installs its own handlers while it runs, and re-raises the signal when it exits.
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, stop)
    if warning := check_exposure(listener.getsockname()[0], token):
        log.report(warning, logging.WARNING)
    log.report(f"listening at {format_listener_url(listener)}", logging.INFO)
    server.run([listener])
    return exit_codes.OK


def check_exposure(address: str, token: str | None) -> str:
    """Return a warning if `address` is reachable from other machines without a token, or "" if it is not."""
    if token is not None or ipaddress.ip_address(address).is_loopback:
        return ""
    return (
        "anyone who can reach this port can acquire and break locks; set --access-token-file or LESSOR_ACCESS_TOKEN, "
        "or restrict access to the port"
    )


def _unmap_clients(app: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    """Give IPv4 clients their usual addresses. A socket for both address families reports them as ::ffff:10.0.0.1."""

    async def call(scope: dict[str, Any], receive: object, send: object) -> None:
        if (client := scope.get("client")) and client[0].startswith("::ffff:"):
            scope["client"] = (normalize_address(client[0]), client[1])
        await app(scope, receive, send)

    return call


def _parse_origins(text: str) -> list[str]:
    return [part.strip() for part in text.split(",") if part.strip()]


def _parse_yes_no(text: str) -> bool:
    if text.lower() in ("true", "1", "yes", "y", "on"):
        return True
    if text.lower() in ("false", "0", "no", "n", "off"):
        return False
    raise argparse.ArgumentTypeError(f"must be yes or no, got {text!r}")


LOCKTOPUS_OPTIONS: Final[tuple[tuple[tuple[str, ...], str, Callable[[str], Any], str, str], ...]] = (
    (("-H", "--host"), "HOST", host, "127.0.0.1", "the address to listen on; '*' for all interfaces"),
    (("-p", "--port"), "PORT", port, "9009", "the port to listen on; 0 picks a free port"),
    (("--log-clients",), "YES|NO", _parse_yes_no, "no", "log each connection"),
    (("--log-locks",), "YES|NO", _parse_yes_no, "no", "log each lock"),
    (("--stats-interval",), "SECONDS", non_negative_int, "0", "log lock statistics at this interval; 0 to disable"),
    (
        ("--default-abandon-timeout",),
        "MS",
        lambda text: bounded_int(text, limits.ABANDON_TIMEOUT_MS_MAX),
        "60000",
        "how long a lock outlives its connection unless the client sets a timeout",
    ),
)
"""The options inherited from Locktopus, as (flags, metavar, parser, default, help)."""
