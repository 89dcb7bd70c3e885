"""The wire codec: messages round-trip, any input decodes or raises `Malformed` (P11), and codes never change."""

import dataclasses
import time
import tracemalloc
from collections.abc import Callable, Iterator
from functools import cache
from random import Random
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.errors import Malformed
from lessor.core.wire import codec
from lessor.core.wire.codec import (
    INT_MAX,
    MaxBytes,
    decode,
    decode_trusted,
    dumps,
    encode,
    from_list,
    loads,
    to_list,
    wire,
)
from lessor.core.wire.commands import Claim, Command
from lessor.core.wire.entries import Batch, NoOp
from lessor.core.wire.messages import Accept, Prepare
from lessor.core.wire.requests import Busy, Response
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Cancelled, ClaimPhase, ClaimStatus

from ...support.shortages import Panic
from ...support.tiers import mostly_slow
from ...support.wire_values import (
    CLASSES,
    FALSE,
    INFINITY,
    NAN,
    NULL,
    ONE_FLOAT,
    TRUE,
    UNDEFINED,
    array,
    bignum,
    fits,
    head,
    mapping,
    max_value,
    number,
    octets,
    random_instance,
    shapes,
    tag,
    text,
)

PINNED = """
1 Prepare ballot from_slot
2 Vote slot ballot entry
3 Promise ballot node from_slot votes next_page truncated_upto
4 Accept ballot slot entry chosen_upto
5 Accepted ballot node slot
6 Nack ballot node promised
7 PreVote ballot node
8 PreVoteResponse ballot node granted highest_ballot
9 Heartbeat ballot chosen_upto stepping_down successor
10 HeartbeatResponse ballot node applied_upto
11 Fetch node from_slot
12 Fetched node votes truncated_upto
13 FetchSnapshot node slot offset
14 SnapshotChunk node slot offset total data
16 SupportedVersion node version
17 JournalPosition boot commits
18 PositionQuery node boot
19 PositionReport node boot positions
20 PeerHello cluster_name to_node to_incarnation age_ms incarnation settings blocker
21 ChangeCheck node attempt members subject applied_upto
22 ChangeReport node attempt incarnation joined cluster_name epoch applied_upto probes configured
23 Probe node attempt role
24 VersionQuery ballot sent_ms
25 VersionReport ballot node sent_ms version incarnation
30 Batch term elapsed_ms commands wall_ms
31 Lead ballot
32 NoOp
40 OpenSession key timeout_ms description namespace
41 CloseSession
42 Ping claims
43 Resource path mode count limit
44 Claim namespace resources holder data ttl_ms wait_ms detached max_hold_ms chain confirm_above_ms mark_ms once any_of
45 Cancel claim loss
46 Renew token ttl_ms session attach
47 Release token session attach done loss
48 Describe namespace path
49 ListClaims namespace after limit
50 Command tag session number acked_below operation strict proof key_name restricted address
51 AttachSession session key attach timeout_ms description new_key
52 KeepAlive pings
53 Amend claim count to_read wait_ms replace_data data session attach
54 Break token reason
55 Adopt token
56 CreateSemaphore namespace path limit data
57 UpdateSemaphore namespace path data
58 DeleteSemaphore namespace path force
59 Pin namespace path entity
60 SessionOpened session expires_at_ms attach claims cursor
61 SessionClosed released
62 ClaimStatus claim phase token expires_at_ms waiters_ahead ttl_ms hold_until_ms reason cause taken_over_by pinned \
units paths permits
63 Pong expires_at_ms claims
64 Denied holder token expires_at_ms reason namespace paths tombstones
65 Cancelled previous_phase
66 Renewed expires_at_ms
67 NotHeld
68 Released
69 Failed code message details
70 ClaimInfo claim namespace path phase holder session token ttl_ms since_ms expires_at_ms detached data resources \
hold_until_ms orphaned unresponsive_since_ms passed_over pool_size pool_count
71 ClaimPage claims waiting cursor revision path_info
90 Event revision slot clock_ms kind namespace path claim token session holder expires_at_ms others why wall_ms \
cause who address
110 Request session number acked_below operation proof
111 Response number clock_ms result cluster version
112 Redirect number leader endpoint indefinite epoch members
113 Busy number retry_after_ms requests_max
114 Rejected number reason
115 Notice session clock_ms status cluster
116 StatusRequest number
117 Counter name value
118 StatusResponse number node cluster version role ballot leader leader_endpoint chosen_upto applied_upto clock_ms \
sessions held waiting revision counters namespaces semaphores pins registers lapsed state_version identity members \
joined_as epoch refusal incarnation last_token progress conditions listening
119 SessionStolen session attach
120 StateHeader applied_upto clock_ms base_ms term last_token last_claim last_session revision last_item version \
cluster members sweeps grant_from start_revision tokens_may_lag
121 CachedReply number result
122 SessionRecord session key timeout_ms description expires_at_ms acked_below refused_below replies namespace \
attach owner unresponsive_since_ms grace_ends_ms verifier
123 ClaimRecord claim namespace resources holder data session detached ttl_ms since_ms token ends_at_ms max_hold_ms \
hold_until_ms chain watermark owner last_session last_attach unconfirmed mark_ms pool picked hopeless \
orphaned unresponsive_since_ms windows_ms queues verifier
124 TombstoneRecord number claim namespace resources holder token since_ms ended_at_ms closed_until_ms why cause owner
125 SemaphoreRecord number namespace path limit data owner
126 PinRecord number namespace path entities owner
127 RegisterRecord number namespace path version token data owner
128 NamespaceRecord number name config
129 Announce version
130 Sweep cause session namespace path last_claim lock_delay_ms
131 Tombstone claim holder token since_ms ended_at_ms closed_until_ms reason cause
132 PathInfo limit ephemeral units data version pins tombstones
133 KeepAliveResult expires_at_ms
134 Done changed
135 ChainLink holder namespace path token
136 DeadlockDetected cycle omitted
137 Register version token data
138 VersionMismatch version
139 Valid claim
140 NamespaceInfo number name created config claims sessions
141 SessionInfo number namespace description timeout_ms expires_at_ms attach held waiting
142 SemaphoreInfo number namespace path limit units waiting data
143 PinInfo number namespace path entities
144 RegisterInfo number namespace path version token data
145 RecordPage records cursor
146 EventPage events cursor missed_upto start
147 Transacted results
148 Declined part index reason details
149 Details kind name numbers
150 Unpin namespace path entity
151 NamespaceConfig default_ttl_ms ttl_max_ms session_grace_ms lock_delay_ms claims_max
152 CreateNamespace name config
153 AlterNamespace name config
154 DropNamespace name force
155 PutRegister namespace path token version data session attach
156 EraseRegister namespace path token version session attach
157 HeldBy namespace path holder
158 TokenHeld token
159 PathIsFree namespace path
160 RegisterHasVersion namespace path version
161 Transact checks steps
162 Validate token
163 GetRegister namespace path
164 DescribeNamespace name
165 ListRecords kind namespace after limit
166 ReadEvents namespace path below after limit
167 EndSession session
168 Upgrade version cluster voters
169 MemberStatus node endpoint heard unreached joined_as incarnation
170 ResizeSemaphore namespace path limit
171 TransferLeadership number successor
172 Voter node endpoint incarnation since
173 Members epoch voters key_name address
174 ChangeMember number kind node endpoint incarnation epoch
175 InitCluster number tokens_above
176 ClaimPermits namespace resources holder wait_ms windows_ms
177 AdjustPermit namespace path token units
178 PermitInfo token units_used reset_after_ms
179 ClaimWithKey key fingerprint claim
180 KeyedClaim status holder
181 KeyUsed token
182 KeyRecord number namespace key fingerprint claim listeners token ends_at_ms owner
183 Acknowledge claims
185 FetchBackup number slot offset
186 BackupChunk number slot offset total data
190 Grant right namespace path
191 AccessRule keys grants quota bytes_max
192 Allow name key grants quota bytes_max
193 Revoke name key grants
194 ListKeys after limit
195 KeyInfo number name rule bytes_max bytes_used claims_used permits other_marks mark_bytes
196 KeyPage keys cursor
197 Quota sessions claims requests
200 PurgeRegisters namespace path below version after
201 Purged count cursor
202 Complete token session attach loss fingerprint data
203 CompleteLate namespace path holder mark_ms fingerprint data
204 ReadResult namespace path fingerprint bytes_max
205 Completed refusals
206 StoredResult matches size data
210 ReadRegisters namespace path with_data after numbers
211 MarkRecord token namespace path units since_ms ends_at_ms holder data claim session owner fingerprint result
212 ClaimAny namespace resources holder data ttl_ms wait_ms detached max_hold_ms chain confirm_above_ms count
213 ReportDisconnects sessions
214 PoolRecord number namespace resources owner
215 RenewMany tokens ttl_ms session attach
216 RenewedMany expires_at_ms skipped
217 RenewalRun revision count slot clock_ms session expires_at_ms wall_ms who leases
218 Withdraw numbers
219 ReportHost advance_to_ms dead kept keep_from_ms
220 Condition name level node cause remedy
221 Unblock claim reason
222 ListTombstones namespace path after
223 TombstoneInfo number namespace resources tombstone
224 ClearMarks namespace path below reason upto
225 ListMarks namespace path below after limit
226 Throttled retry_after_ms index
227 MarkInfo token namespace path units since_ms ends_at_ms holder
228 MarkPage marks count cursor units waiting
229 Picked index status
230 SortKey number words record
231 Search kind sort descending namespace text holder mode state session after before cursor limit users_only
232 ListBlockers claim
233 Scope namespace path duration_ms end_ms
234 ReadTimeline scope lanes exclude
235 ReadActivity scope buckets
236 QueueInfo namespace path waiting since_ms
237 Interval namespace path start_ms end_ms outcome claim token session holder mode count cause reason
238 Lane namespace path intervals omitted omitted_until_ms
239 LeaderChange time_ms node
240 TimeRange start_ms end_ms now_ms history_start_ms notable_start_ms
241 Bucket grants waited_ms longest_wait_ms losses
242 Timeline range lanes more_lanes losses leader_changes scanned
243 Activity range buckets
244 SearchPage rows keys total truncated cursor waiting
245 Blocker depth blocks reason path claims tombstones host pins limit units
246 Blockers claim blockers complete
247 ClockSample clock_ms wall_ms last_claim last_token term leader
248 BindSession verifier
249 ReportDeaths secrets
250 DeathsReported refused is_complete
251 ListOverlapping namespace path after limit
252 ReadClaims namespace path numbers
253 ClaimNumbers holders waiters held waiting cursor
254 ListBreakable tokens
255 Breakable tokens
"""
"""Codes used on disk and on the wire. Lines may be added, but a released code never changes its meaning."""

RELEASED = {
    "StateHeader": 9, "Batch": 3, "Event": 13, "Command": 7, "Request": 5, "Response": 3, "Notice": 3,
    "StatusResponse": 21,
    "ClaimStatus": 8, "Failed": 2, "Denied": 4, "Declined": 3, "TombstoneRecord": 10, "SessionRecord": 10,
    "ClaimRecord": 15, "Tombstone": 7, "ClaimInfo": 14, "SessionOpened": 5, "PathInfo": 7, "HeartbeatResponse": 3,
    "Heartbeat": 2, "Redirect": 4, "EventPage": 3,
}  # fmt: skip
"""The number of fields in the first release, for types that have grown since or may grow."""

EACH = pytest.mark.parametrize("cls", CLASSES.values(), ids=lambda cls: cls.__name__)


# --- valid messages --------------------------------------------------------------------------------------------------


def test_no_code_has_changed_its_meaning() -> None:
    known = [" ".join([str(code), cls.__name__, *shapes(cls)]) for code, cls in CLASSES.items()]
    assert known == [line.strip() for line in PINNED.strip().splitlines()]


def test_the_bytes_of_known_messages_have_not_changed() -> None:
    claim = Claim("default", (Resource(("nightly",)),), "host", b"\x01", 30_000, INT_MAX, detached=False)
    known = {
        Accept(Ballot(3, 1), 300, b"\xff", 299): "850482030119012c41ff19012b",
        Batch(Ballot(3, 1), 1500, (b"a", b"")): "84181e8203011905dc82416140",
        Command(7, 2, 9, 8, claim): "88183207020908"
        "8a182c6764656661756c748185182b81676e696768746c7900000064686f737441011975301b7ffffffffffffffff40000f400",
        Response(9, 1200, ClaimStatus(1, 2, 5, 31_200, 0)): "84186f091904b089183e0102051979e000000060",
        NoOp(): "811820",
    }
    for message, data in known.items():
        assert encode(message).hex() == data
        assert decode(bytes.fromhex(data)) == message


@EACH
@pytest.mark.parametrize("seeds", [range(50), pytest.param(range(50, 150), marks=pytest.mark.deep)], ids=str)
def test_a_message_round_trips_and_always_has_the_same_bytes(cls: type, seeds: range) -> None:
    for seed in seeds:
        value = random_instance(Random(seed), cls)
        data = encode(value)
        assert decode(data) == value, f"seed {seed}"
        assert encode(value) == encode(decode(data)) == encode(random_instance(Random(seed), cls)) == data, (
            f"seed {seed}"
        )
        assert to_list(value) == loads(data), f"seed {seed}"


@pytest.mark.slow
@EACH
def test_trusted_values_are_decoded_like_checked_ones(cls: type) -> None:  # P1
    encoded = [encode(random_instance(Random(seed), cls)) for seed in range(30)]
    assert repr(decode_trusted(encoded)) == repr(list(map(decode, encoded)))


@pytest.mark.parametrize("items", [7, [], [[]], [60_000], [47], [55, 1, 2], [50, 1, 1, 1, 1, [60_000], False, 0]])
def test_a_trusted_value_that_this_release_does_not_know_is_refused(items: Any) -> None:
    with pytest.raises(Malformed):
        decode_trusted([dumps(items)])


@pytest.mark.parametrize("change", [lambda data: data[:-1], lambda data: data + data, lambda data: b""])
def test_a_trusted_value_of_the_wrong_length_does_not_shift_the_others(change: Callable[[bytes], bytes]) -> None:
    with pytest.raises(Malformed):
        decode_trusted([change(encode(Busy(1))), encode(Busy(2))])


def test_an_enum_member_is_encoded_as_its_number() -> None:  # P1: restored and original give the same bytes
    assert encode(Cancelled(ClaimPhase.HELD)) == encode(Cancelled(2))
    assert type(decode(encode(Cancelled(ClaimPhase.HELD))).previous_phase) is int


def test_a_code_cannot_be_registered_twice() -> None:
    @dataclasses.dataclass(frozen=True)
    class Another:
        number: int

    with pytest.raises(TypeError, match="113 is taken by Busy"):
        wire(113)(Another)


@pytest.mark.parametrize("hint", [float, dict[str, int], object, None])
def test_an_unsupported_field_type_is_refused_when_its_class_is_first_used(hint: Any, monkeypatch) -> None:
    for registry in ("_by_code", "_by_type", "_code_of"):
        monkeypatch.setattr(codec, registry, dict(getattr(codec, registry)))
    cls = wire(99_999)(dataclasses.make_dataclass("Odd", [("field", hint)]))
    with pytest.raises(TypeError, match="no encoding"):
        codec.to_list(cls(None))


def test_an_added_field_needs_a_default(monkeypatch) -> None:
    for registry in ("_by_code", "_by_type", "_code_of"):
        monkeypatch.setattr(codec, registry, dict(getattr(codec, registry)))
    cls = wire(99_999, added=1)(dataclasses.make_dataclass("Grown", [("field", int)]))
    with pytest.raises(TypeError, match="fields added to Grown must have defaults"):
        codec.to_list(cls(1))


# --- each field of each message --------------------------------------------------------------------------------------

WRONG: list[Any] = [
    None,
    True,
    False,
    -1,
    INT_MAX + 1,
    2**64,
    -(2**64),
    1.0,
    float("nan"),
    "1",
    "x" * 3_000_000,
    b"1",
    [],
    [1],
]
WRONG += [[[]], ["1"], [None], [1, 2], [1, -1], [1, 2, 3], {}, {1: 2}, [113, 1], [113, -1], [32], [99_999], [[113, 1]]]


def list_with_every_field(cls: type) -> list[Any]:
    """Return a valid message as a list from which the encoder has omitted no trailing field."""
    candidates = (to_list(random_instance(Random(seed), cls)) for seed in range(100))
    return next(items for items in candidates if len(items) > len(shapes(cls)))


@pytest.mark.slow
@EACH
def test_a_field_of_the_wrong_type_sign_or_size_is_refused(cls: type) -> None:
    good = list_with_every_field(cls)
    for position, (name, of) in enumerate(shapes(cls).items(), start=1):
        for value in WRONG:
            if fits(value, of):
                continue
            with pytest.raises(Malformed, match=cls.__name__):
                pytest.fail(f"{name} holds {from_list([*good[:position], value, *good[position + 1 :]])}")


@pytest.mark.slow
@EACH
def test_a_field_may_reach_its_limit_but_not_exceed_it(cls: type) -> None:
    good = list_with_every_field(cls)
    for position, (name, of) in enumerate(shapes(cls).items(), start=1):
        if of.kind not in (str, bytes, tuple):
            continue
        largest = max_value(of)
        assert from_list([*good[:position], largest, *good[position + 1 :]])
        for larger in [largest + largest[:1], largest * 2]:
            with pytest.raises(Malformed, match=f"exceeds {of.bound}"):
                pytest.fail(f"{name} holds {from_list([*good[:position], larger, *good[position + 1 :]])}")


def test_a_string_limit_counts_bytes_not_characters() -> None:
    bound = limits.NAME_BYTES_MAX
    assert from_list([43, ["é" * (bound // 2)], 0, 0, 0])
    for name in ("é" * (bound // 2) + "x", "€" * (bound // 3 + 1), "😀" * bound):
        with pytest.raises(Malformed, match="string exceeds 1024 bytes"):
            from_list([43, [name], 0, 0, 0])


@pytest.mark.slow
@EACH
def test_an_extra_or_missing_field_is_refused(cls: type) -> None:
    fields = dataclasses.fields(cls)
    needed = sum(field.default is dataclasses.MISSING for field in fields)
    good = [to_list(random_instance(Random(1), cls))[0], *[0] * len(fields)]
    for items in ([*good, 0], [*good, None], [*good, *good[1:], 0], good[:needed] if needed else [*good, 1]):
        with pytest.raises(Malformed, match="wrong number of fields"):
            from_list(items)


@pytest.mark.slow
@EACH
def test_missing_trailing_fields_have_their_defaults(cls: type) -> None:
    fields = dataclasses.fields(cls)
    for seed in range(20):
        value = random_instance(Random(seed), cls)
        whole = to_list(value)
        for count, field in reversed(list(enumerate(fields, 1))):
            if field.default is dataclasses.MISSING:
                break
            value = dataclasses.replace(value, **{field.name: field.default})
            assert from_list(whole[:count]) == value


@pytest.mark.slow
@EACH
def test_an_older_release_reads_newer_messages_that_use_no_new_fields(cls: type) -> None:
    """An older release refuses unknown fields."""
    before = RELEASED.get(cls.__name__)
    if before is None:
        return  # added later
    value = random_instance(Random(2), cls)
    later = {field.name: field.default for field in dataclasses.fields(cls)[before:]}
    assert len(to_list(dataclasses.replace(value, **later))) == before + 1


@pytest.mark.parametrize("items", [[], None, 113, "113", (113, 1), {113: 1}, [None], [True, 1], [113.0, 1], ["113", 1]])
def test_anything_but_a_list_with_a_known_code_is_refused(items: Any) -> None:
    with pytest.raises(Malformed):
        from_list(items)


@pytest.mark.parametrize(
    "code", mostly_slow([code for code in range(-2, 300) if code not in CLASSES] + [10**9, INT_MAX, 2**64])
)
def test_an_unknown_code_is_refused(code: int) -> None:
    with pytest.raises(Malformed, match="unknown message code"):
        from_list([code])


# --- arbitrary bytes -------------------------------------------------------------------------------------------------


def check_total(data: bytes) -> bool:
    """Check that bytes are malformed or decode to a valid message; return whether they decode."""
    try:
        value = decode(data)
    except Malformed:
        return False
    except BaseException as error:  # noqa: BLE001 - even a panic of the decoder is reported with its bytes
        pytest.fail(f"decode(bytes.fromhex({data[:400].hex()!r})) raised {error!r}")
    assert type(value) in CLASSES.values(), data.hex()
    assert decode(encode(value)) == value, data.hex()
    return True


def random_bytes(rng: Random) -> bytes:
    return rng.randbytes(rng.choice((0, 1, 2, 5, 9, 20, 60)))


def random_tokens(rng: Random) -> bytes:
    """Return well-formed items of all kinds, which pass the decoder's first checks more often."""
    return b"".join(
        head(rng.randrange(8), rng.choice((0, 1, 2, 3, 5, 28, 29, 30, 113, 255, 258, 2**16, 2**32, 2**63)))
        if rng.random() < 0.7
        else rng.choice(
            (NAN, NULL, TRUE, FALSE, UNDEFINED, ONE_FLOAT, b"a", b"\x9f", b"\xff", b"\x5f", b"\xc2\x41\x09")
        )
        for _ in range(rng.randrange(1, 12))
    )


def random_messages(seed: int) -> list[bytes]:
    """Return small valid messages of every class."""
    return [encode(random_instance(Random(seed), cls)) for cls in CLASSES.values()]


@cache
def small_messages() -> list[bytes]:
    return [data for seed in range(8) for data in random_messages(seed) if len(data) < 1000]


def mutated(rng: Random) -> bytes:
    data = bytearray(rng.choice(small_messages()))
    for _ in range(rng.choice((1, 1, 1, 2, 4))):
        at = rng.randrange(len(data) + 1)
        match rng.randrange(6):
            case 0:
                del data[at:]
            case 1 if at < len(data):
                data[at] ^= 1 << rng.randrange(8)
            case 2 if at < len(data):
                data[at] = rng.choice((0, 0x1B, 0x5B, 0x7B, 0x80, 0x9B, 0x9F, 0xBB, 0xC2, 0xD8, 0xF6, 0xF9, 0xFB, 0xFF))
            case 3:
                data[at:at] = rng.randbytes(rng.randrange(1, 4))
            case 4:
                data[at : at + rng.randrange(1, 9)] = b""
            case _:
                other = rng.choice(small_messages())
                data[at : at + 1] = other[rng.randrange(len(other)) :][:20]
    return bytes(data)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("make", "count", "values_at_least"),
    [(random_bytes, 30_000, 0), (random_tokens, 30_000, 0), (mutated, 40_000, 500)],
)
def test_arbitrary_bytes_decode_or_raise_malformed(
    make: Callable[[Random], bytes], count: int, values_at_least: int
) -> None:  # P11
    values = sum(check_total(make(Random(seed))) for seed in range(count))
    assert values >= values_at_least, "some of it should still be a message"


def test_a_message_truncated_anywhere_is_malformed() -> None:
    for data in random_messages(1):
        for length in range(min(len(data), 300)):
            with pytest.raises(Malformed):
                decode(data[:length])


DEEP = 100_000
HOSTILE = {
    "nothing": b"",
    "deep lists": b"\x81" * DEEP,
    "deep maps": b"\xa1\x01" * DEEP,
    "deep map keys": b"\xa1" * DEEP,
    "deep tags": b"\xc6" * DEEP,
    "deep shared values": b"\xd8\x1c" * DEEP,
    "deep lists inside a field": array(number(113), b"\x81" * DEEP),
    "a list that is as deep as can be": b"\x81" * limits.CBOR_DEPTH_MAX + b"\x00",
    "an indefinite list": b"\x9f\x18\x71\x01\xff",
    "indefinite bytes": array(number(113), b"\x5f\x41\x01\xff"),
    "indefinite text": array(number(113), b"\x7f\x61a\xff"),
    "an indefinite map": b"\xbf\x01\x02\xff",
    "a break": b"\xff",
    "reserved lengths": b"\x1c\x1d\x1e",
    "not a number": array(number(113), NAN),
    "infinity": array(number(113), INFINITY),
    "a whole float": array(number(113), ONE_FLOAT),
    "a negative number": array(number(113), head(1, 0)),
    "the lowest number": array(number(113), head(1, 2**64 - 1)),
    "a number of 64 bits": array(number(113), number(2**64 - 1)),
    "true for 1": array(number(113), TRUE),
    "null": array(number(113), NULL),
    "undefined": array(number(113), UNDEFINED),
    "a simple value": array(number(113), b"\xf8\xff"),
    "a short code in a long form of a float": array(b"\xfb\x40\x5c\x40\0\0\0\0\0", number(1)),
    "text that is no UTF-8": array(number(43), array(b"\x62\xc3\x28")),
    "text with half a surrogate pair": array(number(43), array(b"\x63\xed\xa0\x80")),
    "bytes for text": array(number(43), array(octets(b"x"))),
    "a map for a list": mapping(number(0), number(113), number(1), number(1)),
    "a map with a map as key": mapping(mapping(number(1), number(2)), number(1)),
    "a list that holds itself": tag(28, array(number(110), *[number(0)] * 3, tag(29, number(0)))),
    "a list that is its own code": tag(28, array(tag(29, number(0)))),
    "a command that holds itself": tag(28, array(number(50), *[number(0)] * 4, tag(29, number(0)))),
    "a reference to nothing": tag(29, number(7)),
    "a string reference to nothing": tag(25, number(7)),
    "a date that is none": tag(0, text("yesterday")),
    "a date after all time": tag(1, number(2**64 - 1)),
    "a fraction of nothing": tag(30, array(number(1), number(0))),
    "a decimal with a huge exponent": tag(4, array(number(2**63), number(1))),
    "a pattern that is none": tag(35, text("(")),
    "an address that is none": tag(260, octets(b"x")),
    "a tag that nobody knows": tag(2**64 - 1, array(number(113), number(1))),
}


@pytest.mark.parametrize("data", mostly_slow(HOSTILE.values()), ids=HOSTILE.keys())
def test_hostile_bytes_are_malformed(data: bytes) -> None:  # P11
    with pytest.raises(Malformed):
        decode(data)
    with pytest.raises(Malformed):
        decode(array(number(111), number(1), number(1), data))


TAGS = (0, 1, 2, 3, 4, 5, 25, 28, 29, 30, 35, 36, 37, 52, 54, 100, 256, 258, 260, 261, 1004, 43_000, 55_799, 9999)
"""Every tag that cbor2 decodes, and one that it does not."""


@pytest.mark.parametrize("of", mostly_slow(TAGS))
@pytest.mark.parametrize(
    "item", mostly_slow([number(5), octets(b"\x05"), text("5"), array(), array(number(1), number(5))])
)
def test_a_cbor_tag_is_refused(of: int, item: bytes) -> None:  # P11: each has its own decoder
    for data in (tag(of, item), array(number(113), tag(of, item)), tag(of, array(number(113), number(5)))):
        with pytest.raises(Malformed):
            pytest.fail(f"{data.hex()} is {decode(data)}")


def seconds_for(data: bytes) -> float:
    """Return the processing time of hostile bytes."""
    start = time.process_time()
    with pytest.raises(Malformed):
        decode(data)
    return time.process_time() - start


def memory_for(data: bytes) -> int:
    """Return the peak memory use of hostile bytes."""
    tracemalloc.start()
    try:
        with pytest.raises(Malformed):
            decode(data)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("major", mostly_slow([2, 3, 4, 5]))
@pytest.mark.parametrize("claimed", mostly_slow([2**20, 2**31 - 1, 2**32, 2**40, 2**63 - 1, 2**63, 2**64 - 1]))
@pytest.mark.parametrize("wrap", mostly_slow([b"", b"\x82\x18\x71", b"\x82\x18\x6f" * 5, b"\xc2"]))
def test_a_huge_claimed_length_takes_neither_memory_nor_time(major: int, claimed: int, wrap: bytes) -> None:  # P11
    data = wrap + head(major, claimed) + b"x" * 100
    assert seconds_for(data) < 0.5
    assert memory_for(data) < 2_000_000


PRIME = 2**61 - 1  # all multiples have the same hash


def keys(count: int) -> Iterator[bytes]:
    """Yield integers that all fall into the same hash bucket."""
    return (bignum(step * PRIME) if step > 7 else number(step * PRIME) for step in range(1, count + 1))


def colliding_lists(count: int) -> Iterator[bytes]:
    """Yield integer pairs whose hashes collide as tuples, which is how lists are decoded as map keys."""
    one, two, five, word = 11400714785074694791, 14029467366897019727, 2870177450012600261, 2**64
    found, first = 0, 0
    while found < count:
        first += 1
        lane = (five + first * two) % word
        lane = (lane << 31 | lane >> 33) % word * one % word
        second = (-lane) * pow(two, -1, word) % word  # makes the sum 0 after its second step for any first value
        if second < PRIME:
            found += 1
            yield array(number(first), number(second))


def billion_laughs() -> bytes:
    """Return a session whose 64 replies share one result with 500 references to a claim: 32,000 claims in 1.8 kB."""
    path = array(*[text("a")] * 32)
    claim = array(number(70), *[number(1), text("n"), path, number(1), text("h")], *[number(1)] * 5, FALSE, octets(b""))
    page = array(number(71), array(tag(28, claim), *[tag(29, number(1))] * 499), number(0), FALSE)
    reply = array(number(121), number(1), page)
    replies = array(tag(28, reply), *[tag(29, number(0))] * 63)
    return array(number(122), number(1), octets(b"k" * 16), number(1), text(""), number(1), number(1), replies)


COSTLY = {
    "a decimal of a huge number": lambda: tag(4, array(number(0), bignum(1 << 800_000))),
    "a float of a huge number": lambda: tag(5, array(number(0), bignum(1 << 800_000))),
    "a map of keys of one hash": lambda: mapping(*(part for key in keys(12_000) for part in (key, number(0)))),
    "a map of lists of one hash": lambda: mapping(*(part for key in colliding_lists(8000) for part in (key, FALSE))),
    "a set of members of one hash": lambda: tag(258, array(*keys(12_000))),
    "a pattern of many choices": lambda: tag(35, text("a|" * 100_000)),
    "one response a thousand times": billion_laughs,
}


@pytest.mark.parametrize("make", mostly_slow(COSTLY.values()), ids=COSTLY.keys())
def test_a_small_packet_cannot_cause_much_work(make: Callable[[], bytes]) -> None:  # P11: 2 MB of it would take minutes
    assert seconds_for(make()) < 0.5


def test_adjacent_values_in_a_packet_are_not_mixed_up() -> None:
    prepare, busy = Prepare(Ballot(1, 2), 3), Busy(4)
    packed = loads(dumps([to_list(prepare), to_list(busy)]))
    assert [from_list(items) for items in packed] == [prepare, busy]


def test_a_limit_is_part_of_an_annotation_and_compares_by_value() -> None:
    assert MaxBytes(3) == MaxBytes(3) != MaxBytes(4)


@pytest.mark.parametrize("raised", [MemoryError, Panic])
def test_a_memory_error_is_not_reported_as_malformed(
    monkeypatch: pytest.MonkeyPatch, raised: type[BaseException]
) -> None:
    """Otherwise a node would report its own files as damaged."""

    def run_out(*_: object, **__: object) -> None:
        raise raised

    monkeypatch.setattr(codec.cbor2, "loads", run_out)
    with pytest.raises(MemoryError):
        codec.loads(b"\x01")


@pytest.mark.parametrize("raised", [KeyboardInterrupt, SystemExit])
def test_an_interruption_of_the_decoder_is_passed_on(
    monkeypatch: pytest.MonkeyPatch, raised: type[BaseException]
) -> None:
    def interrupt(*_: object, **__: object) -> None:
        raise raised

    monkeypatch.setattr(codec.cbor2, "loads", interrupt)
    with pytest.raises(raised):
        codec.loads(b"\x00")
