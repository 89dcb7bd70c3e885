"""A client for the lock service of etcd (v3lockpb) and its leases, over gRPC.

The few messages that it needs are encoded by hand, which avoids generated code and keeps client overhead minimal.
"""

import queue
from collections.abc import Iterator

LOCK, UNLOCK = "/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock"
GRANT, KEEP_ALIVE = "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.Lease/LeaseKeepAlive"
STATUS = "/etcdserverpb.Maintenance/Status"

VARINT, BYTES = 0, 2


def encode_varint(value: int) -> bytes:
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def encode_message(*fields: tuple[int, int | bytes]) -> bytes:
    """Encode a protobuf message from (field number, value) pairs."""
    out = b""
    for number, value in fields:
        if isinstance(value, int):
            out += encode_varint(number << 3 | VARINT) + encode_varint(value)
        else:
            out += encode_varint(number << 3 | BYTES) + encode_varint(len(value)) + value
    return out


def decode_message(data: bytes) -> dict[int, int | bytes]:
    """Decode a protobuf message into its fields. For a repeated field, the last value wins."""
    fields: dict[int, int | bytes] = {}
    offset = 0

    def read_varint() -> int:
        nonlocal offset
        value = shift = 0
        while True:
            byte = data[offset]
            offset += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
            shift += 7

    while offset < len(data):
        key = read_varint()
        value = read_varint()
        if key & 7 == BYTES:
            fields[key >> 3] = data[offset : offset + value]
            offset += value
        else:
            fields[key >> 3] = value
    return fields


class EtcdMember:
    """A connection to the member at `host:port`."""

    def __init__(self, endpoint: str) -> None:
        import grpc

        self._channel = grpc.insecure_channel(endpoint)
        self._lock = self._channel.unary_unary(LOCK)
        self._unlock = self._channel.unary_unary(UNLOCK)
        self._grant = self._channel.unary_unary(GRANT)
        self._status = self._channel.unary_unary(STATUS)

    def is_leader(self) -> bool:
        response = decode_message(self._status(b"", timeout=1))
        header = response[1]
        assert isinstance(header, bytes)
        return decode_message(header).get(2) == response.get(4)

    def grant(self, ttl_s: int, timeout_s: float = 10) -> int:
        """Return a new lease."""
        lease = decode_message(self._grant(encode_message((1, ttl_s)), timeout=timeout_s))[2]
        assert isinstance(lease, int)
        return lease

    def lock(self, name: str, lease: int, timeout_s: float = 60) -> bytes:
        """Wait for a lock, and return the key that releases it."""
        key = decode_message(self._lock(encode_message((1, name.encode()), (2, lease)), timeout=timeout_s))[2]
        assert isinstance(key, bytes)
        return key

    def unlock(self, key: bytes, timeout_s: float = 10) -> None:
        self._unlock(encode_message((1, key)), timeout=timeout_s)

    def keep_alive(self, requests: "queue.SimpleQueue[bytes | None]") -> Iterator[bytes]:
        """Stream keep-alive messages from `requests` until it yields None."""
        return self._channel.stream_stream(KEEP_ALIVE)(iter(requests.get, None))  # type: ignore[no-any-return]

    def close(self) -> None:
        self._channel.close()
