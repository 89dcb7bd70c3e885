"""Erases the checkpoints of feeds that have been deleted. Run it as a daily job. `shop` stands for your own code.

Go by your own records of what is deleted. A shard that only drops off the list for a moment would lose its position.
"""

import shop

import lessor

for name in shop.deleted_feeds():  # deleted for good, and so long ago that no replica still lists them
    with lessor.try_lock(("feeds", "shards", name)) as lease:  # for a tuple, write `*name`
        if lease is not None:  # otherwise its handler is still running, so leave it for the next run
            lease.erase()
