"""The lease tables: a saved state is loaded byte for byte, and operators can read it (P1, P5, P10)."""

import dataclasses
import itertools
import json
import random
import sqlite3
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from lessor.core.ballot import Ballot
from lessor.core.errors import Corrupt, InvariantBroken
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import count_changes
from lessor.core.state.records import RECORD_KINDS, ClaimRecord, SessionRecord, StateHeader
from lessor.core.wire import versions
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    Claim,
    ClaimAny,
    Command,
    Complete,
    OpenSession,
    Release,
    ReportDisconnects,
    Upgrade,
)
from lessor.core.wire.entries import Batch, Lead, Members, Voter
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimStatus
from lessor.storage import lease_rows, lease_tables
from lessor.storage.database import append_checksum
from lessor.storage.directory import DataDirectory

from ..support.idempotency import keyed
from ..support.leases import StateDriver
from ..support.marks import mark, once, permit
from ..support.model.history_generator import HistoryGenerator
from ..support.tiers import mostly_slow
from .histories import ALICE, LeaseHistory
from .lease_tables import load, migrations, replay
from .processes import crash_copy
from .stores import on_each_store

# --- formats ---------------------------------------------------------------------------------------------------------


def test_an_older_release_can_open_the_tables_until_the_state_is_upgraded(directory: DataDirectory) -> None:
    with directory.open_lease_tables() as tables:
        state = tables.load()
        history = HistoryGenerator(3).generate(40)
        replay(state, history)
        tables.save(state)
        assert migrations(directory) == ["m000_meta", "m001_lease_state"]
        state.header.version, state.header.cluster = 2, 2**60
        tables.save(state)
        assert migrations(directory)[2:] == ["m002_state_version_2", "m003_events", "m004_members", "m005_owners"]
        assert load(directory).snapshot() == state.snapshot()
    loaded = load(directory)
    assert (loaded.header.version, loaded.header.cluster) == (2, 2**60)
    assert loaded.snapshot() == state.snapshot()


@on_each_store
def test_a_snapshot_of_a_newer_state_version_upgrades_the_tables(directory: DataDirectory) -> None:
    with directory.open_lease_tables() as tables:
        tables.load()
        members = Members(2, (Voter(1, "tcp://a:1"), Voter(3, "tcp://c:1", 99, 2)))
        state = StateMachine(StateHeader(version=3, cluster=5, members=members))
        tables.replace(state)
    assert load(directory).snapshot() == state.snapshot()


@pytest.mark.slow
@on_each_store
def test_each_migration_waits_for_its_state_version(directory: DataDirectory) -> None:
    with directory.open_lease_tables() as tables:
        state = tables.load()
        replay(state, HistoryGenerator(3).generate(40))
        state.header.version, state.header.cluster = 3, 5
        tables.save(state)
    with directory.open_lease_tables() as tables:
        state = tables.load()
        assert tables._database.pending_migration == "m006_byte_quotas"
        state.header.version = 4
        tables.save(state)
    with directory.open_lease_tables() as tables:
        state = tables.load()
        assert tables._database.pending_migration == "m008_holders"
        state.header.version = 5
        tables.save(state)
        assert tables._database.pending_migration == "m009_backlog"
        state.header.version = 6
        tables.save(state)
        assert tables._database.pending_migration == "m010_event_archive"
        state.header.version = 7
        tables.save(state)
        assert tables._database.pending_migration == "m011_start_revision"
        state.header.version, state.header.start_revision = 8, 1
        tables.save(state)
        assert tables._database.pending_migration == "m012_marks"
        state.header.version = 9
        tables.save(state)
        assert tables._database.pending_migration == "m013_waiting"
        state.header.version = 10
        tables.save(state)
        assert tables._database.pending_migration == "m014_verifiers"
        state.header.version = 11
        tables.save(state)
        assert tables._database.pending_migration == "m015_clock_tokens"
        state.header.version, state.header.tokens_may_lag = 12, True
        tables.save(state)
        assert tables._database.pending_migration == "m016_idempotency_keys"
        state.header.version = 13
        tables.save(state)
        assert tables._database.pending_migration is None
    assert load(directory).snapshot() == state.snapshot()


@on_each_store
def test_former_holders_and_unconfirmed_claims_are_saved(directory: DataDirectory) -> None:
    resources = (Resource(("x",)),)
    survivor = ClaimRecord(1, "n", resources, "a", b"", 0, True, 900, 0, 1, 900, last_session=1, last_attach=3)
    waiter = ClaimRecord(2, "n", resources, "b", b"", 2, False, 60_000, 0, 0, 0, unconfirmed=True)
    session = SessionRecord(2, bytes(16), 500, "", 500, 0, 0, ())
    header = StateHeader(last_token=1, last_claim=2, last_session=2, version=5, cluster=5)
    with directory.open_lease_tables() as tables:
        tables.load()
        tables.replace(StateMachine.from_records(header, [session], [survivor, waiter]))
    assert load(directory).claims.records() == [survivor, waiter]


# --- P1: the same bytes ----------------------------------------------------------------------------------------------


@on_each_store
def test_new_lease_tables_hold_the_empty_state(directory: DataDirectory) -> None:
    assert load(directory).snapshot() == StateMachine().snapshot()


@pytest.mark.deep
@on_each_store
def test_a_state_saved_at_any_moment_is_loaded_byte_for_byte(directory: DataDirectory, rng: random.Random) -> None:
    """P1, P5: including the clock, the last token, and the responses cached for retries."""
    history = LeaseHistory(rng)
    for _ in range(8):
        with directory.open_lease_tables() as tables:
            history.continue_from(tables.load())
            for _ in range(rng.randint(1, 6)):
                history.apply_some(rng.randint(0, 120))
                tables.save(history.state)
                assert not history.state.claims.changed
                assert not history.state.open_sessions.changed
                assert load(directory).snapshot() == history.state.snapshot()
        assert load(directory).snapshot() == history.state.snapshot()


@pytest.mark.deep
@on_each_store
def test_a_loaded_state_behaves_like_the_saved_one(directory: DataDirectory, rng: random.Random) -> None:
    """P1: queues and deadlines are not in the tables, but derived from them."""
    for _ in range(5):
        history = LeaseHistory(rng)
        history.apply_some(rng.randint(50, 300))
        with directory.open_lease_tables() as tables:
            tables.replace(history.state)
            restarted = tables.load()
        assert not restarted.claims.changed
        assert not restarted.open_sessions.changed
        later = history.apply_some(300)
        assert replay(restarted, later) == history.state.snapshot()


@pytest.mark.slow
@on_each_store
def test_every_kind_of_record_is_saved_and_loaded_byte_for_byte(directory: DataDirectory) -> None:
    """P1: with random histories that contain every kind of command, saved from time to time."""
    kinds: Counter[str] = Counter()
    with directory.open_lease_tables() as tables:
        for seed in range(40):
            entries = HistoryGenerator(seed).generate(60)
            state = StateMachine()
            tables.replace(state)
            for entry in entries:
                state.apply(state.applied_upto + 1, entry)
                if state.applied_upto % 5 == 0:
                    tables.save(state)
            tables.save(state)
            kinds.update(name for name, table in state.tables.items() if len(table))
            loaded = tables.load()
            assert loaded.snapshot() == state.snapshot(), f"seed {seed}"
    assert {*kinds, "marks", "pools", "idempotency_keys"} == set(RECORD_KINDS), (
        "every record type was covered, here or in the next tests"
    )


@on_each_store
def test_marks_and_the_claims_for_them_survive_a_restart(directory: DataDirectory) -> None:  # P14
    with directory.open_lease_tables() as tables:
        leases = StateDriver(tables.load())
        leases.lead()
        session = leases.session()
        leases.claim(session, "from before the migration")
        tables.save(leases.state)
        leases.batch(Command(0, 0, 0, 0, Upgrade(versions.MARKS, 77)))
        waiting = permit("api", limit=3, cost=2, wait_ms=5_000)
        for claim in (mark('é"', "a, \\"), mark("brief", keep_ms=100), once("e"), waiting, waiting):
            leases.execute(session, claim)
        tables.save(leases.state)
        leases.advance(100)
        tables.save(leases.state)
    state = load(directory)
    assert (len(state.marks), state.waiting, state.snapshot()) == (2, 1, leases.state.snapshot())


@on_each_store
def test_a_result_survives_a_restart_beside_a_mark_from_before_the_migration(directory: DataDirectory) -> None:  # P15
    with directory.open_lease_tables() as tables:
        leases = StateDriver(tables.load())
        leases.lead()
        session = leases.session()
        leases.batch(Command(0, 0, 0, 0, Upgrade(versions.MARKS, 77)))
        leases.execute(session, mark("old"))
        tables.save(leases.state)
        leases.batch(Command(0, 0, 0, 0, Upgrade(versions.STORED_RESULTS, 77)))
        leases.execute(session, Complete(leases.execute(session, once("e")).token, 0, 0, "", bytes(32), b"b\xff"))
        tables.save(leases.state)
    stored = [(record.fingerprint, record.result) for record in load(directory).marks.records()]
    assert stored == [(b"", b""), (bytes(32), b"b\xff")]


@pytest.mark.slow
@on_each_store
def test_an_absent_waiter_and_its_pool_survive_a_restart(directory: DataDirectory) -> None:  # P7
    with directory.open_lease_tables() as tables:
        leases = StateDriver(tables.load())
        leases.lead()
        leases.batch(Command(0, 0, 0, 0, Upgrade(versions.MARKS, 77)))
        session = leases.session()
        leases.claim(session, "a")
        tables.save(leases.state)
        leases.batch(Command(0, 0, 0, 0, Upgrade(versions.POOL_WAITS, 77)))
        for _ in range(2):
            leases.execute(session, ClaimAny("default", (Resource(("a",)), Resource(("é",))), "h", b"", 0, 900, False))
        leases.batch(Command(0, 0, 0, 0, ReportDisconnects((session,))))
        tables.save(leases.state)
        leases.advance(500)
        tables.save(leases.state)
    state = load(directory)
    assert (3 in state.claims.passed_over.claims, state.snapshot()) == (True, leases.state.snapshot())


@on_each_store
def test_idempotency_keys_and_their_claims_survive_a_restart(directory: DataDirectory) -> None:  # P6
    with directory.open_lease_tables() as tables:
        leases = StateDriver(tables.load())
        leases.lead()
        leases.batch(Command(0, 0, 0, 0, Upgrade(versions.IDEMPOTENCY_KEYS, 77)))
        session = leases.session()
        ended, *_ = [leases.execute(session, keyed(key, wait_ms=900)) for key in ("ended", "uncollected", "waiting")]
        tables.save(leases.state)
        leases.release(session, ended.status.token)
        tables.save(leases.state)
    state = load(directory)
    assert (len(state.claims.keys.table), state.snapshot()) == (3, leases.state.snapshot())


@pytest.mark.slow
def test_many_marks_load_whole_and_a_corrupt_one_is_named(directory: DataDirectory) -> None:
    with directory.open_lease_tables() as tables:
        leases = StateDriver(tables.load())
        leases.lead()
        session = leases.session()
        leases.batch(Command(0, 0, 0, 0, Upgrade(versions.MARKS, 77)))
        for number in range(2 * lease_tables.LOAD_ROWS + 1):
            leases.execute(session, mark('"],["', str(number // 2), namespace="abba"[number % 4]))
        tables.save(leases.state)
    state = load(directory)
    assert len(state.marks) == 2 * lease_tables.LOAD_ROWS + 1
    assert state.snapshot() == leases.state.snapshot()
    assert state.namespaces.claim_counts == leases.state.namespaces.claim_counts
    with closing(sqlite3.connect(directory.path / "leases.db")) as shell, shell:
        shell.execute("UPDATE marks SET ends_at_ms = ends_at_ms - 1 WHERE token = 300")
    with pytest.raises(Corrupt, match="row 300 of marks is invalid: checksum mismatch"):
        load(directory)


@pytest.mark.slow
def test_a_state_saved_in_slices_is_consistent(directory: DataDirectory, rng: random.Random, tmp_path: Path) -> None:
    """P1: rows of an early slice can change before the commit, and a crash can leave slices behind."""
    changed_again, history = 0, LeaseHistory(rng)
    for round_ in range(4):
        with directory.open_lease_tables() as tables:
            tables._database.connection.execute("PRAGMA cache_size = 1")  # writes slices to the log early
            history.continue_from(tables.load())
            saved = history.state.snapshot()
            for save in range(5):
                written: set[tuple[str, int]] = set()
                for _ in range(rng.randint(0, 8)):
                    history.apply_some(rng.randint(0, 30))
                    changed = {
                        (name, record_id) for name, table in history.state.tables.items() for record_id in table.changed
                    }
                    tables.save_partial(history.state, rng.choice((1, 3, 30)))
                    remaining = {
                        (name, record_id) for name, table in history.state.tables.items() for record_id in table.changed
                    }
                    changed_again += len(written & changed)
                    written |= changed - remaining
                crashed = crash_copy(directory.path, tmp_path / f"crash {round_} {save}")
                with DataDirectory(crashed, ALICE) as copy:
                    assert load(copy).snapshot() == saved
                if rng.random() < 0.8:
                    tables.save(history.state)
                    assert not count_changes(history.state)
                    saved = history.state.snapshot()
                    assert load(directory).snapshot() == saved
        assert load(directory).snapshot() == saved
    assert changed_again, "some changed after they were written"


@on_each_store
def test_a_row_whose_deletion_was_rolled_back_is_deleted_again(directory: DataDirectory) -> None:
    claim = Claim("default", (Resource(("job",)),), "alice", b"", 9_000, 0, detached=False)
    open_session = Command(1, 0, 0, 0, OpenSession(bytes(16), 60_000, ""))
    term = Ballot(1, 2)
    with directory.open_lease_tables() as tables:
        state = tables.load()
        replay(state, [Lead(term), Batch(term, 0, (encode(open_session), encode(Command(2, 1, 1, 0, claim))))])
        tables.save(state)
        replay(state, [Batch(term, 0, (encode(Command(3, 1, 2, 0, Release(1))),))])
        tables.save_partial(state, 10)
        state.header.version, state.header.cluster = 2, 2**60  # adds columns, outside the transaction
        tables.save(state)
        assert (state.held, load(directory).snapshot()) == (0, state.snapshot())


@pytest.mark.parametrize("operation", mostly_slow(["save", "replace", "load"]))
@on_each_store
def test_uncommitted_slices_are_rolled_back_when_the_tables_are_upgraded_replaced_or_loaded(
    directory: DataDirectory, operation: str
) -> None:
    with directory.open_lease_tables() as tables:
        state = tables.load()
        before = state.snapshot()
        replay(state, HistoryGenerator(3).generate(40))
        tables.save_partial(state, 5)
        if operation == "save":
            state.header.version, state.header.cluster = 2, 2**60  # adds columns, outside the transaction
            tables.save_partial(state, 3)
            tables.save(state)
        elif operation == "replace":
            state = StateMachine.restore(state.snapshot())
            tables.replace(state)
        else:
            state = tables.load()
            assert state.snapshot() == before
        assert load(directory).snapshot() == state.snapshot()


@pytest.mark.slow
@on_each_store
def test_a_restart_replays_the_entries_after_the_last_save(directory: DataDirectory, rng: random.Random) -> None:
    with directory.open_lease_tables() as tables:
        history = LeaseHistory(rng, tables.load())
        history.apply_some(200)
        tables.save(history.state)
        unsaved = history.apply_some(150)
    state = load(directory)
    assert state.applied_upto == 200
    assert replay(state, unsaved) == history.state.snapshot()


@pytest.mark.slow
@on_each_store
def test_a_replaced_state_is_loaded_byte_for_byte_and_can_be_saved_again(
    directory: DataDirectory, rng: random.Random
) -> None:
    """P1: a snapshot replaces everything of the former state."""
    for _ in range(4):
        stale, fresh = LeaseHistory(rng), LeaseHistory(rng)
        fresh.apply_some(rng.randint(1, 400))
        with directory.open_lease_tables() as tables:
            stale.apply_some(150)
            tables.replace(stale.state)
            fresh.state = StateMachine.restore(fresh.state.snapshot())
            tables.replace(fresh.state)
            assert load(directory).snapshot() == fresh.state.snapshot()
            fresh.apply_some(100)
            tables.save(fresh.state)
        assert load(directory).snapshot() == fresh.state.snapshot()


@on_each_store
def test_the_slot_of_the_last_snapshot_is_remembered(directory: DataDirectory, rng: random.Random) -> None:
    """The journal must delete the votes below it; see `Journal.reconcile`."""
    with directory.open_lease_tables() as tables:
        history = LeaseHistory(rng, tables.load())
        history.apply_some(10)
        tables.save(history.state)
        assert tables.snapshot_upto == 0
        history.state = StateMachine.restore(history.state.snapshot())
        tables.replace(history.state)
        assert tables.snapshot_upto == 10
        history.apply_some(10)
        tables.save(history.state)
    with directory.open_lease_tables() as tables:
        assert tables.snapshot_upto == 10
        assert tables.load().applied_upto == 20


def test_a_save_writes_only_what_changed(directory: DataDirectory, rng: random.Random) -> None:
    with directory.open_lease_tables() as tables:
        history = LeaseHistory(rng, tables.load())
        history.apply_some(400)
        tables.save(history.state)
        history.apply_one()
        changed = sum(len(table.changed) for table in history.state.tables.values())
        before = tables._database.connection.total_changes
        tables.save(history.state)
        assert tables._database.connection.total_changes - before <= changed + 1


@pytest.mark.parametrize(
    ("record", "columns"),
    [
        (StateHeader, dict.fromkeys(lease_rows.FORMATS[None].header.table.columns)),
        *(
            (kind, codec.table.columns)
            for kind, codec in zip(RECORD_KINDS.values(), lease_rows.FORMATS[None].records, strict=False)
        ),
    ],
)
def test_every_field_of_a_record_has_its_column(record: type, columns: dict[str, type]) -> None:
    """Otherwise a new field of the core would be lost at a restart."""
    fields = [field.name for field in dataclasses.fields(record)]
    if record is StateHeader:
        fields[fields.index("term") : fields.index("term") + 1] = ["term_counter", "term_node"]
        columns = {name: kind for name, kind in columns.items() if name in fields}
    assert fields == list(columns)


def test_the_checksum_of_a_row_does_not_depend_on_the_rows_beside_it() -> None:
    """A default is stripped if it is equal, as False is to 0. A column that remains keeps its type."""
    codec = lease_rows.TableCodec("table", tuple, {"id": int}, {"first": 0, "second": "", "third": 0})
    rows = list(itertools.product([1], [0, False, 1], ["", b"", "x"], [0, False, 0.0, True, None]))
    expected = [append_checksum(row, codec.table.defaults)[-1] for row in rows]
    for one, other in itertools.product(range(len(rows)), repeat=2):
        columns = list(zip(rows[one], rows[other], strict=True))
        assert codec._compute_checksums(columns) == (expected[one], expected[other])


@on_each_store
def test_only_the_state_of_these_tables_can_be_saved_into_them(directory: DataDirectory, rng: random.Random) -> None:
    """A failing node may try to save a restored snapshot that was not yet written with `replace`."""
    with directory.open_lease_tables() as tables:
        history = LeaseHistory(rng, tables.load())
        history.apply_some(50)
        tables.save(history.state)
        other = LeaseHistory(rng)
        other.apply_some(90)
        with pytest.raises(InvariantBroken, match=r"a state that was not loaded from .*lease"):
            tables.save(StateMachine.restore(other.state.snapshot()))
        history.apply_some(1)
        tables.save(history.state)
    assert load(directory).snapshot() == history.state.snapshot()


# --- operators -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("path", [(), ("job",), ('"\\', "\n", "größe", "名")])
def test_resources_are_stored_as_json(path: tuple[str, ...]) -> None:
    resources = (Resource(path, Mode.COUNT, 2, 5), Resource(("other",)))
    expected = [[list(path), int(Mode.COUNT), 2, 5], [["other"], int(Mode.WRITE), 0, 0]]
    assert lease_rows._encode_resources(resources) == json.dumps(expected, ensure_ascii=False)


def test_an_operator_can_read_who_holds_what_while_the_node_runs(directory: DataDirectory) -> None:
    claim = Claim("default", (Resource(("nightly-report",)),), "alice", b"\x01", 9_000, 0, detached=False)
    open_session = Command(1, 0, 0, 0, OpenSession(bytes(16), 60_000, "cron"))
    with directory.open_lease_tables() as tables:
        state = tables.load()
        state.apply(1, Lead(Ballot(1, 2)))
        state.apply(2, Batch(Ballot(1, 2), 500, (encode(open_session), encode(Command(2, 1, 1, 0, claim)))))
        tables.save(state)
        shell = sqlite3.connect(f"file:{directory.path / 'leases.db'}?mode=ro", uri=True)
        name = "json_extract(resources, '$[0][0][0]')"
        query = f"SELECT namespace, {name}, holder, token, ttl_ms, ends_at_ms, data FROM claims"
        assert shell.execute(query).fetchall() == [("default", "nightly-report", "alice", 1, 9_000, 9_500, b"\x01")]
        assert shell.execute("SELECT session, description FROM sessions").fetchall() == [(1, "cron")]
        assert shell.execute("SELECT applied_upto, clock_ms, last_token FROM header").fetchall() == [(2, 500, 1)]
        shell.close()


@on_each_store
def test_names_in_any_script_are_stored_unchanged(directory: DataDirectory, rng: random.Random) -> None:
    names = ["日本", 'a"b\\c', "🔒", "x'y", "\x00\n"]
    resources = [(Resource((name,)),) for name in names]
    commands = [Command(0, 0, 0, 0, OpenSession(bytes(16), 60_000, "".join(names)))]
    commands += [
        Command(0, 1, number, 0, Claim(name, requested, name, b"", 0, 0, detached=False))
        for number, (name, requested) in enumerate(zip(names, resources, strict=True), start=1)
    ]
    with directory.open_lease_tables() as tables:
        state = tables.load()
        state.apply(1, Lead(Ballot(1, 1)))
        state.apply(2, Batch(Ballot(1, 1), 0, tuple(map(encode, commands))))
        tables.save(state)
        claims = next(codec.table for codec in tables._format.records if codec.name == "claims")
        column = [row[claims.columns.index("resources")] for row in tables._database.rows(claims)]
        assert [json.loads(text) for text in column] == [[[[name], 0, 0, 0]] for name in names]
    loaded = load(directory)
    assert [claim.resources for claim in loaded.claims.records()] == resources
    assert loaded.snapshot() == state.snapshot()


@pytest.mark.parametrize(
    "change",
    mostly_slow(
        [
            "UPDATE claims SET holder = 'mallory'",
            "UPDATE claims SET resources = '[[\"y\"]]'",
            "UPDATE sessions SET expires_at_ms = expires_at_ms + 1",
            "UPDATE header SET last_token = 0",
            "DELETE FROM claims",
            "DELETE FROM header",
            (
                "INSERT INTO claims SELECT 9, namespace, resources, holder, data, session, detached, ttl_ms, since_ms, "
                "token, ends_at_ms, max_hold_ms, hold_until_ms, chain, watermark, checksum FROM claims"
            ),
        ]
    ),
)
def test_manual_changes_of_the_state_stop_the_node(directory: DataDirectory, change: str) -> None:
    """P1: only the log decides who holds a lease, so an edited row is corruption. Operators use `lessor break`."""
    test_an_operator_can_read_who_holds_what_while_the_node_runs(directory)
    shell = sqlite3.connect(directory.path / "leases.db")
    with shell:
        assert shell.execute(change).rowcount == 1
    shell.close()
    with pytest.raises(Corrupt, match=r"leases\.db is corrupt.* replace node 1"):
        load(directory)


# --- P10: bounded ----------------------------------------------------------------------------------------------------


@pytest.mark.deep
def test_churn_leaves_nothing_behind(directory: DataDirectory) -> None:
    """P10: after twenty thousand names there is neither a leftover row nor a larger file."""
    sizes, log_sizes = [], []
    with directory.open_lease_tables() as tables:
        state = tables.load()
        tables._database.connection.execute("PRAGMA synchronous = OFF")  # only to make this test faster
        state.apply(1, Lead(Ballot(1, 1)))
        state.apply(2, batch(Command(0, 0, 0, 0, OpenSession(bytes(16), 60_000, ""))))
        for start in range(1, 40_001, 400):
            claims = [Command(0, 1, start + index, start, make_claim(f"name-{start + index}")) for index in range(200)]
            acquired = state.apply(state.applied_upto + 1, batch(*claims))
            tokens = [result.token for _, result in acquired.responses if isinstance(result, ClaimStatus)]
            tables.save(state)
            assert tables._database.connection.execute("SELECT count(*) FROM claims").fetchone() == (200,)
            releases = [Command(0, 1, start + 200 + index, start, Release(token)) for index, token in enumerate(tokens)]
            state.apply(state.applied_upto + 1, batch(*releases))
            tables.save(state)
            sizes.append((directory.path / "leases.db").stat().st_size)
            log_sizes.append((directory.path / "leases.db-wal").stat().st_size)
        assert state.header.last_token == 20_000
        execute = tables._database.connection.execute
        assert execute("SELECT count(*) FROM claims").fetchone() == (0,)
    assert sizes[-1] == sizes[50], "the file still grows"
    assert max(sizes) < 4_000_000
    assert max(log_sizes) < 10_000_000
    assert load(directory).snapshot() == state.snapshot()


def batch(*commands: Command) -> Batch:
    return Batch(Ballot(1, 1), 0, tuple(map(encode, commands)))


def make_claim(name: str) -> Claim:
    return Claim("default", (Resource((name,)),), "alice", b"", 30_000, 0, detached=False)
