"""History files keep their released format, regardless of what the record classes are called."""

from contextlib import closing
from pathlib import Path

from lessor.testing.chaos.history import (
    OK,
    REFUSED,
    UNITS,
    UNKNOWN,
    Acquire,
    ClaimedResource,
    Fault,
    FaultsHealed,
    FeedEnd,
    FeedEvent,
    FeedGap,
    HandlerBegan,
    HandlerEnded,
    HeldInterval,
    LeaseLoss,
    NodeState,
    OnceCall,
    Permit,
    ProcessExit,
    Record,
    Recorder,
    RegisterRead,
    RegisterWrite,
    Release,
    Renew,
    ReportedDeath,
    ShardCensus,
    StoreRow,
    StoreWrite,
    read_history,
)

RELEASED_FORMAT = """\
{"kind":"Acquire","client":"a","wanted":[{"path":["p"],"mode":"units","count":1,"limit":3}],\
"ttl":3.0,"called":1.0,"returned":2.0,"outcome":"ok","token":7,"error":""}
{"kind":"Renew","client":"a","token":7,"ttl":3.0,"called":1.0,"returned":2.0,"outcome":"unknown"}
{"kind":"Release","client":"a","token":7,"called":1.0,"returned":2.0,"outcome":"ok","held":false}
{"kind":"Believed","client":"a","token":7,"since":1.0,"until":2.0}
{"kind":"Lost","client":"a","token":7,"loss":"expired","noticed":2.0}
{"kind":"StoreWrite","client":"a","name":"s","token":7,"value":"v","called":1.0,"returned":2.0,"outcome":"refused"}
{"kind":"Stored","place":1,"name":"s","token":7,"value":"v"}
{"kind":"Put","client":"a","name":"r","token":7,"data":"x","called":1.0,"returned":2.0,"outcome":"ok","version":4}
{"kind":"Got","client":"a","name":"r","called":1.0,"returned":2.0,"version":4,"data":"x"}
{"kind":"Told","observer":"o","revision":4,"event":"granted","path":["p","q"],"token":7,"claim":5,"holder":"a"}
{"kind":"Gap","observer":"o","first":2,"last":3}
{"kind":"Fault","what":"kill the leader","node":"1","began":1.0,"ended":2.0}
{"kind":"Healed","at":2.0}
{"kind":"Ended","process":"a","missing":"no response"}
{"kind":"NodeState","node":"1","digest":"abc"}
{"kind":"Once","client":"a","path":["e"],"ttl":3.0,"keep":9.0,"called":1.0,"returned":2.0,"outcome":"ok",\
"ran_at":1.5,"succeeded":true}
{"kind":"Permit","client":"a","path":["r"],"cost":1,"limit":6,"per":2.0,"called":1.0,"returned":2.0,"outcome":"ok"}
{"kind":"FeedEnd","revision":4}
{"kind":"Died","holder":"a","token":7}
{"kind":"HandlerBegan","client":"a","shard":"s","token":7,"at":1.0}
{"kind":"HandlerEnded","client":"a","shard":"s","token":7,"began":1.0,"ended":4.0,"paused":2.0,"resumed":3.0,\
"was_released":false}
{"kind":"ShardCensus","at":2.0,"idle":["s"]}
"""
RECORDS: list[Record] = [
    Acquire("a", (ClaimedResource(("p",), UNITS, 1, 3),), 3.0, 1.0, 2.0, OK, 7),
    Renew("a", 7, 3.0, 1.0, 2.0, UNKNOWN),
    Release("a", 7, 1.0, 2.0, OK, held=False),
    HeldInterval("a", 7, 1.0, 2.0),
    LeaseLoss("a", 7, "expired", 2.0),
    StoreWrite("a", "s", 7, "v", 1.0, 2.0, REFUSED),
    StoreRow(1, "s", 7, "v"),
    RegisterWrite("a", "r", 7, "x", 1.0, 2.0, OK, 4),
    RegisterRead("a", "r", 1.0, 2.0, 4, "x"),
    FeedEvent("o", 4, "granted", ("p", "q"), 7, 5, "a"),
    FeedGap("o", 2, 3),
    Fault("kill the leader", "1", 1.0, 2.0),
    FaultsHealed(2.0),
    ProcessExit("a", "no response"),
    NodeState("1", "abc"),
    OnceCall("a", ("e",), 3.0, 9.0, 1.0, 2.0, OK, 1.5, succeeded=True),
    Permit("a", ("r",), 1, 6, 2.0, 1.0, 2.0, OK),
    FeedEnd(4),
    ReportedDeath("a", 7),
    HandlerBegan("a", "s", 7, 1.0),
    HandlerEnded("a", "s", 7, 1.0, 4.0, 2.0, 3.0),
    ShardCensus(2.0, ("s",)),
]


def test_the_released_format_still_loads(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text(RELEASED_FORMAT, encoding="utf-8")
    assert read_history([path]) == RECORDS


def test_records_are_written_in_the_released_format(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    with closing(Recorder(path)) as recorder:
        for record in RECORDS:
            recorder.add(record)
    assert path.read_text(encoding="utf-8") == RELEASED_FORMAT


def test_every_record_type_is_covered() -> None:
    assert {type(record).__name__ for record in RECORDS} == {each.__name__ for each in Record.__subclasses__()}
