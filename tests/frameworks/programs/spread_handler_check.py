# test_checkpoints.py
import threading
from unittest.mock import Mock

import checkpoints

import lessor


def test_import_continues_at_the_checkpoint(lessor_node, monkeypatch):
    done, save = threading.Event(), Mock()

    def read_feed(name, after):
        done.set()
        return [{"id": number} for number in (1, 2, 3) if number > after]

    monkeypatch.setattr("shop.read_feed", read_feed)
    monkeypatch.setattr("shop.save", save)
    with lessor.lock(("feeds", "shards", "news")) as lease:
        lease.write(b"1")

    lessor.spread("feeds", ["news"], checkpoints.import_entries, settle=0, until=done)

    save.assert_called_once_with([{"id": 2}, {"id": 3}])
    assert lessor.default_client().read_register(lease.path).data == b"3"
