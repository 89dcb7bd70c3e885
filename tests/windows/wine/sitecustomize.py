"""Loaded by every Python process under Wine 8, which lacks Windows' socket option TCP_MAXRT.

ZeroMQ closes a connection if it cannot set that option, so leave it at its default.
"""

import zmq


def setsockopt(socket, option, value):
    if option != zmq.TCP_MAXRT:
        socket.set(option, value)


zmq.Socket.setsockopt = setsockopt
