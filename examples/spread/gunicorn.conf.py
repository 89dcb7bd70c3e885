"""Makes each gunicorn worker a replica of a spread. `shop` stands for your own code.

The thread starts in each worker, and not when your module is imported. With uvicorn workers, use the application's
lifespan instead of these hooks: see docs/integrations/fastapi.md#in-the-lifespan.

On SIGHUP, all workers stop together, so the shards are idle until a new one has started.
"""

import threading

import lessor


def post_worker_init(worker):
    import shop  # only now has gunicorn loaded the application

    worker.stopping = threading.Event()
    worker.feeds = threading.Thread(
        target=lambda: lessor.spread("feeds", shop.list_feeds, shop.follow, until=worker.stopping)
    )
    worker.feeds.start()


def worker_exit(server, worker):
    if hasattr(worker, "feeds"):  # this hook can also run in the master, or after a failed start
        worker.stopping.set()
        worker.feeds.join()
