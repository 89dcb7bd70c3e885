"""An application that seeds `random` gets the same sequence with lessor as without."""

import random

import lessor


def test_neither_a_client_nor_a_node_draws_from_the_global_generator():
    before = random.getstate()
    with lessor.embedded() as node:
        with lessor.connect(node.endpoints) as client, client.lock("x", ttl=600):
            pass
        assert random.getstate() == before
