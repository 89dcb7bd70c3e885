"""Loaded by every Python process under Wine 8, which lacks Windows' socket option TCP_MAXRT and function CopyFile2.

ZeroMQ closes a connection if it cannot set that option, so leave it at its default. A call of that function aborts the
process, so hide it: `shutil`, which `venv` uses, then copies files by itself.
"""

import _winapi

import zmq

del _winapi.CopyFile2


def setsockopt(socket, option, value):
    if option != zmq.TCP_MAXRT:
        socket.set(option, value)


zmq.Socket.setsockopt = setsockopt
