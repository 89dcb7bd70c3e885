"""Groups may be empty and member names are unique; elections list candidates and support non-blocking campaigns."""

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import pytest

import lessor
from lessor.recipes import GroupNotEmpty, MemberExists, NoSuchGroup

from ...support.waiting import until


def test_a_group_exists_before_and_after_its_members(one: lessor.Client, other: lessor.Client) -> None:
    group, same = one.group("web"), other.group("web")
    for call in (group.members, group.delete, lambda: group.join("a")):
        with pytest.raises(NoSuchGroup, match="'web'"):
            call()
    assert (group.create(), same.create(), same.members()) == (True, False, [])
    with group.join("a", b"1") as lease, same.join("b", b"2"):
        assert lease.held
        assert [(member.holder, member.data) for member in same.members()] == [("a", b"1"), ("b", b"2")]
        with pytest.raises(GroupNotEmpty):
            same.delete()
    assert same.members() == []
    same.delete()
    with pytest.raises(NoSuchGroup):
        group.members()


@pytest.mark.slow
def test_a_member_name_is_unique_in_its_group(one: lessor.Client, other: lessor.Client) -> None:
    group, same = one.group("web"), other.group("web")
    group.create()
    with group.join("a"), pytest.raises(MemberExists, match=r"'a'.*'web'"):
        same.join("a")
    with same.join("a"):
        pass
    with one.lock("web"), pytest.raises(lessor.AcquireTimeout):
        same.join("a")
    group.delete()


@pytest.mark.slow
def test_an_observer_sees_members_join_and_leave(one: lessor.Client, other: lessor.Client) -> None:
    group = one.group("web")
    group.create()
    with group.observe() as seen:
        assert next(seen) == []
        with other.group("web").join("a"):
            assert [member.holder for member in next(seen)] == ["a"]
        assert next(seen) == []
    group.delete()


def test_an_election_lists_candidates_and_can_be_tried_without_waiting(
    one: lessor.Client, other: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:
    election, same = one.election("primary"), other.election("primary")
    leadership = election.try_campaign(b"1", holder="a", auto_renew=False)
    assert leadership is not None
    assert same.try_campaign(b"2") is None
    later = background(lambda: same.campaign(b"2", holder="b"))
    until(other.waiting, "the second one waits to lead")
    assert [(each.holder, each.value, each.token > 0) for each in election.candidates()] == [
        ("a", b"1", True),
        ("b", b"2", False),
    ]
    leadership.resign()
    later.result(60).resign()
    assert election.candidates() == []
