# limited.py
import shop

import lessor


def follow_within_limit(shard):
    while shard.active:
        try:
            with lessor.rate_limit("provider", 10, per="63s", timeout=5):
                shop.poll(shard.name)
        except lessor.AcquireTimeout:
            continue  # check `shard.active`, and queue again
