"""P8: a client reports the loss of a lease by its deadline, whether the cluster is reachable or not."""

from typing import TYPE_CHECKING

from .base import Checker

if TYPE_CHECKING:
    from ..client import SimClient


class LossReported(Checker):
    """After each turn of a client's engine, no held lease is past its deadline, and the engine wakes for the next."""

    guarantee = "P8"

    def client_turn(self, client: "SimClient") -> None:
        protocol = client.protocol
        if not protocol.leases:
            return
        now_ms, wake_at_ms = client.now_ms, protocol.wake_at_ms()
        for record in protocol.leases.values():
            until_ms = protocol.safe_until_ms(record)
            if protocol.closed and record.detached:
                continue  # the lease now belongs to whoever has the token
            if wake_at_ms is None or wake_at_ms > max(until_ms, now_ms):
                raise self.fail(
                    f"client {client.number} sleeps until {wake_at_ms} ms, past {until_ms} ms, when token "
                    f"{record.token} is over"
                )
            if now_ms >= until_ms:
                raise self.fail(f"client {client.number} still holds token {record.token}, over since {until_ms} ms")
