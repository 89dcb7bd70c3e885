"""Makes the nodes of a `World` respond as those of 0.14.0 do. `api/test_previous_nodes.py` runs the real ones."""

from dataclasses import replace

from lessor.core.state.first_version import downgrade_to_v1
from lessor.core.wire import versions
from lessor.core.wire.requests import Announce, Busy, Notice, Rejected, Response
from lessor.core.wire.traits import TRAITS
from lessor.transport.packets import decode_packet

NOT_UPGRADED = "this needs lessor 0.3.0 or later on every node, and the cluster has not finished upgrading"


class PreviousNodes:
    """They serve clients at any state version, and send the formats of version 1 without an announcement."""

    def __init__(self, world):
        self._service, self._announced = world.service, set()
        self._handle, self._send = world.service.handle, world.send_from_node
        self.is_deaf = False  # whether they forget each announcement at once
        world.service.handle, world.send_from_node = self._note_announcements, self._send_as_announced
        world.service.reply = self._refuse_later_commands
        if world.service.header.version == versions.FIRST:
            world.service.state.header.cluster = 0
        for gateway in world.service.gateways.values():
            gateway.summary = replace(gateway.summary, version=versions.BASELINE)

    def forget(self):
        """Forget all announcements, as when a socket has reconnected unnoticed."""
        self._announced.clear()

    def _note_announcements(self, node, connection, frame, now):
        if not self.is_deaf and any(isinstance(message, Announce) for message in decode_packet(frame)):
            self._announced.add((node, connection))
        return self._handle(node, connection, frame, now)

    def _refuse_later_commands(self, _node, request):
        since = TRAITS[type(request.operation)].since
        if since <= self._service.state.header.version:
            return None
        return Rejected(request.number, NOT_UPGRADED) if since == versions.INSPECTION else Busy(request.number)

    def _send_as_announced(self, node, sends):
        self._send(node, [replace(send, message=self._convert(node, send)) for send in sends])

    def _convert(self, node, send):
        message, is_announced = send.message, (node, send.to) in self._announced
        if isinstance(message, Response) and is_announced:
            return replace(message, version=self._service.state.header.version)
        if isinstance(message, Response):
            return Response(message.number, message.clock_ms, downgrade_to_v1(message.result))
        if isinstance(message, Notice) and not is_announced:
            return Notice(message.session, message.clock_ms, downgrade_to_v1(message.status))
        return message
