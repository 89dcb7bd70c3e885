"""Runs a spread in a thread, beside other work. `shop` stands for your own code.

Before the program exits, it sets the `until` event and joins the thread. A daemon thread would stop the handlers too
late.
"""

import signal
import sys
import threading

import shop

import lessor

if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # by default, SIGTERM would skip the `finally` clause
    stopping = threading.Event()
    thread = threading.Thread(target=lambda: lessor.spread("feeds", shop.list_feeds, shop.follow, until=stopping))
    thread.start()
    try:
        shop.serve()
    finally:
        stopping.set()
        thread.join()
