"""Interrupts a blocking call with SIGINT, and checks that it leaves nothing behind."""

import signal
import sys
import threading

import lessor

client, holder = lessor.connect(sys.argv[1], "ctrl-c", holder="waiter"), lessor.connect(sys.argv[1], "ctrl-c")
main = threading.main_thread().ident


def interrupt(name):
    while not any(lease.waiting for lease in holder.describe(name)):
        pass
    signal.pthread_kill(main, signal.SIGINT)


for turn in range(10):
    with holder.lock("x"):
        threading.Thread(target=interrupt, args=("x",)).start()
        entered = False
        try:
            with client.lock("x", timeout=None if turn % 2 else 60):
                entered = True
        except KeyboardInterrupt:
            pass
        assert not entered
        client.describe("x")  # earlier requests have completed
        assert [lease.holder for lease in holder.describe("x")] == [holder.holder], holder.describe("x")
        assert not client._connection.protocol.leases
print("left nothing behind", flush=True)
