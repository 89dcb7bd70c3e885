"""The limits that keep one client's queries and replies from starving the others. See `limits` for the rest."""

from typing import Final

QUERY_WORK_PER_TURN: Final = 5_000
"""Work, in units of about a microsecond, after which queries that scan records yield to other requests."""

QUERY_WORK_PER_MS: Final = 1_000
"""They then pause for a millisecond per this much work, so that they use about half of the leader's time at most."""

QUERY_SLICE_WORK_MAX: Final = 20_000
"""Work after which a page of a listing ends early. A full page of typical records takes less."""

QUERY_WORK_PER_REQUEST: Final = 1_000
"""Work that counts as one request against a key's quota. A quota of 100 buys about a tenth of the leader's time."""

QUERIES_STARTED_MAX: Final = 8
"""Queries that take turns slice by slice. Each holds its partial result in memory until it finishes."""

SCANS_PER_CLIENT_MAX: Final = 500
"""Unanswered scans per restricted key, or else per connection. Beyond this, the gateway responds with Busy."""

SCANS_IN_FLIGHT_MAX: Final = 5_000
"""The same for all clients together: half of `GATEWAY_IN_FLIGHT_MAX`, so that renewals always find room."""

REPLY_BYTES_TYPICAL: Final = 256
"""Unacknowledged responses that a key may keep per session beyond its quota and the reserve: about two short ones."""
