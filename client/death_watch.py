"""`lessor.start_watching`, with which a process watches its session directory before it has anything to lock."""

from ..transport.local.endpoint import find_directory
from .shared.client_ref import ClientRef
from .shared.settings.client_config import resolve_session_dir
from .shared.settings.location import current_settings
from .sync.lease_client import LeaseClient


def start_watching() -> None:
    """Watch the session directory from now on, and report the processes that die there, so that their locks are freed.

    A client otherwise starts to watch with its first request. Call this when a process starts, after `configure` if
    you use that. It returns at once, even during an outage, and the default client watches on its own threads. It
    therefore also suits programs that use asyncio.

    It does nothing if no session directory is set, if the locks are in a local directory, or if it has been called
    before. It is safe just before a fork, but the child watches only after its own call or request.

    Raises:
        BadRequest: a session directory is set, but the endpoints are missing, or another setting is invalid.
    """
    if not resolve_session_dir(dict(current_settings().options).get("session_dir")):
        return
    connection = ClientRef(LeaseClient).get()._connection
    if find_directory(connection.protocol.endpoints) is None:
        connection.ensure_running()
