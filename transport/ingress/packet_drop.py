"""Makes Linux drop a TCP socket's incoming packets, without privileges.

ZeroMQ cannot pause a listener, and unbinding one would also close its connections. Dropping the listener's packets
leaves them alone, and those who try to connect retry by themselves.
"""

import ctypes
import errno
import os
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from ..descriptors import BorrowedSocket

SO_ATTACH_FILTER: Final = 26
SO_DETACH_FILTER: Final = 27
DROP_ALL: Final = struct.pack("HBBI", 0x06, 0, 0, 0)
"""A one-instruction BPF program (`ret #0`) that drops every packet."""

TCP_MD5SIG_EXT: Final = 32
TCP_MD5SIG_FLAG_PREFIX: Final = 1
TCP_MD5SIG: Final = struct.Struct("H6x16s104xBBH4x80s")
"""struct tcp_md5sig (linux/tcp.h): address family, IPv6 address, flags, prefix length, key length and key."""

ANY_ADDRESS: Final = bytes(16)
ANY_MAPPED_IPV4_ADDRESS: Final = bytes(10) + b"\xff\xff" + bytes(4)


def drop_packets(fd: int) -> Callable[[], None]:
    """Start dropping packets, and return a function that stops it. Raise OSError if the kernel offers no way."""
    if sys.platform != "linux":  # the same option numbers mean something else
        raise OSError(errno.ENOPROTOOPT, "only Linux can")
    sock = BorrowedSocket(fd)
    try:
        return _attach_filter(sock)
    except OSError:  # some kernels require CAP_NET_ADMIN for a filter on a TCP socket
        return _require_signature(sock)


def _attach_filter(sock: BorrowedSocket) -> Callable[[], None]:
    program = ctypes.create_string_buffer(DROP_ALL)
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))
    return lambda: sock.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)


def _require_signature(sock: BorrowedSocket) -> Callable[[], None]:
    """Require a TCP signature (RFC 2385) with a key that nobody knows. Not every kernel is built with this option."""
    remove_key = partial(_set_signature_key, sock, b"")
    try:
        _set_signature_key(sock, os.urandom(16))
    except OSError:
        with suppress(OSError):  # it may have been set for one address family
            remove_key()
        raise
    return remove_key


def _set_signature_key(sock: BorrowedSocket, key: bytes) -> None:
    """Set the key for all peers, or remove it if it is empty. An IPv6 socket has a separate key for IPv4 peers."""
    for address in (ANY_ADDRESS, ANY_MAPPED_IPV4_ADDRESS) if sock.family == socket.AF_INET6 else (ANY_ADDRESS,):
        option = TCP_MD5SIG.pack(sock.family, address, TCP_MD5SIG_FLAG_PREFIX, 0, len(key), key)
        sock.setsockopt(socket.IPPROTO_TCP, TCP_MD5SIG_EXT, option)
