"""CBOR over ZeroMQ: packet encoding, sockets for nodes and clients, and the event feed."""

try:
    import zmq  # noqa: F401 - everything that uses ZeroMQ imports this package, so a failure is explained in one place
except ImportError as error:
    if "one interpreter per process" not in str(error) and "subinterpreters" not in str(error):
        raise
    raise ImportError(
        "lessor needs pyzmq, which only one interpreter in a process can load. Run all applications in the main "
        "interpreter (uWSGI: --single-interpreter; mod_wsgi: WSGIApplicationGroup %{GLOBAL}), "
        "or each in its own process"
    ) from error
