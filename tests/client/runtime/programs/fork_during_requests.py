"""Forks while other threads are sending requests."""

import os
import sys
import threading

import lessor

client = lessor.connect(sys.argv[1], sys.argv[2])
stop = threading.Event()


def work(number):
    while not stop.is_set():
        with client.lock(f"name {number}"):
            pass


threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
for thread in threads:
    thread.start()
for _ in range(20):
    child = os.fork()
    if not child:
        with client.lock("of a child", ttl=60):
            os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    [view] = client.describe("of a child")
    assert client.release(view.token)
stop.set()
for thread in threads:
    thread.join()
client.close()
