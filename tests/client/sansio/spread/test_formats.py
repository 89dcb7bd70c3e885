"""What replicas of different releases must agree on."""

import pytest

from lessor.client.sansio.spread import formats
from lessor.client.sansio.spread.formats import Failures, MemberData, NewerFormat, Paths, Phase
from lessor.core import limits
from lessor.core.errors import Malformed
from lessor.core.wire.codec import dumps

ONE, TWO = b"111111", b"222222"


def test_the_paths_and_the_first_format_never_change():
    paths, key = Paths(("shop", "feeds")), formats.make_key(("news", "7"))
    assert paths.shard(("news", "7")) == ("shop", "feeds", "shards", "news", "7")
    others = paths.members, paths.planner, paths.plan, paths.list_part(ONE, 1)
    assert ["/".join(path[2:]) for path in others] == ["members", "plan", "plan/current", "lists/313131313131/1"]
    assert key.hex() == "6046c3c618a4efe4f7d30b11"
    assert formats.digest_list(formats.encode_list([key])).hex() == "c50ebbe579405f4dbfb2a72409301346"
    assert formats.encode_plan({key: ONE}, [key]) == dumps([1, [[ONE, key[:6], b""]]])
    assert MemberData(ONE, Phase.LEAVING, 5, b"digest", 1).encode() == dumps([1, ONE, 2, 5, b"digest", 1])


def test_the_encoding_of_a_report_never_changes():
    member = MemberData(ONE, Phase.READY, 5, b"d", 1, Failures(2, 1000, "OSError", ("a", "7")))
    assert member.encode().hex() == "870146313131313131010541640184021903e8674f534572726f728261616137"
    assert formats.decode_member(member.encode()) == member
    assert MemberData(ONE, Phase.READY, 5, b"d", 1, Failures()).encode() == dumps(
        [1, ONE, 1, 5, b"d", 1, [0, 0, "", []]]
    )
    longer = dumps([1, ONE, 1, 5, b"d", 1, [2, 1000, "OSError", ["a", "7"], "more"], "more"])
    assert formats.decode_member(longer) == member


@pytest.mark.parametrize(
    "report",
    [
        None,
        [],
        [1, 1, "E"],
        [-1, 1, "E", []],
        [10_001, 1, "E", []],
        [1, -1, "E", []],
        [1, 1, b"E", []],
        [1, 1, "E", [1]],
    ],
)
def test_a_damaged_report_is_ignored(report):
    assert formats.decode_member(dumps([1, ONE, 1, 5, b"d", 1, report])) == MemberData(ONE, Phase.READY, 5, b"d", 1)


def test_readers_ignore_added_items_and_recognize_a_newer_format():
    assert formats.decode_member(dumps([1, ONE, 1, 5, b"d", 1, "more"])) == MemberData(ONE, Phase.READY, 5, b"d", 1)
    assert formats.decode_plan(dumps([1, [[ONE, b"abcdef", b"", "more"]], "more"])).find_owner(b"abcdefghijkl") == ONE
    for decode in (formats.decode_member, formats.decode_plan):
        with pytest.raises(NewerFormat):
            decode(dumps([2, "anything"]))


@pytest.mark.parametrize("data", [b"10.0.0.1:80", dumps([1]), dumps([1, [[1]]]), dumps([1, ONE, 3, 5, b"", 1])])
def test_other_data_is_refused(data):
    for decode in (formats.decode_member, formats.decode_plan):
        with pytest.raises(Malformed):
            decode(data)


def test_shards_whose_keys_begin_alike_are_told_apart():
    first, second, third, other = b"prefix111111", b"prefix222222", b"prefix333333", b"others111111"
    data = formats.encode_plan({first: ONE, second: TWO, other: TWO}, [first, second, third, other])
    assert list(map(formats.decode_plan(data).find_owner, [first, second, third, other])) == [ONE, TWO, None, TWO]
    assert formats.decode_plan(data).select(TWO, [first, second, third, other]) == [second, other]


def test_the_largest_plan_and_list_fit():
    keys = [formats.make_key((str(number),)) for number in range(formats.SHARDS_MAX)]
    owners = {key: b"%06d" % (index % formats.REPLICAS_MAX) for index, key in enumerate(keys)}
    parts = formats.encode_list(keys)
    assert max(map(len, [formats.encode_plan(owners, keys, set(owners.values())), *parts])) <= limits.DATA_BYTES_MAX
    assert formats.decode_list(parts) == tuple(sorted(keys))
    assert formats.REPLICAS_MAX <= limits.LIST_PAGE_MAX


def test_what_follows_a_members_report_is_ignored():
    stored = dumps([1, ONE, 1, 5, b"d", 1, [0, 0, "", []], [["a"], ["b", "7"]]])
    assert formats.decode_member(stored) == MemberData(ONE, Phase.READY, 5, b"d", 1, Failures())


def test_the_names_of_the_most_shards_fit():
    paths = [(f"{number:0200}",) for number in range(formats.SHARDS_MAX)]
    parts = formats.encode_names(paths)
    assert max(map(len, parts)) <= limits.DATA_BYTES_MAX
    assert [path for part in parts for path in formats.decode_names(part)] == paths
    assert formats.decode_names(dumps([["a"], [7]])) == formats.decode_names(b"\xff") == []
