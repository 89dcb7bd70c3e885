"""Handlers and list functions get database sessions of their own, and leave no connection open."""

import subprocess
import sys
import threading
from contextlib import nullcontext
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

import lessor

from ....support.waiting import until

flask = pytest.importorskip("flask")
flask_sqlalchemy = pytest.importorskip("flask_sqlalchemy")
sqlalchemy = pytest.importorskip("sqlalchemy")

HOUR = 3600


def spread(client, shards, *steps):
    """Run one step in each shard, until all have ended. Return their results."""
    done, results = threading.Event(), {}

    def follow(shard):
        try:
            results[shard.name] = steps[shard.name]()
        except BaseException as error:
            results[shard.name] = error
            raise
        finally:
            if len(results) == len(steps):
                done.set()
        shard.sleep()

    client.spread("feeds", shards, follow, settle=0, ttl=HOUR, until=done)
    return [results[index] for index in range(len(steps))]


@pytest.fixture
def make_site(tmp_path):
    app, engines, teardowns = flask.Flask("feeds"), [], []
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{tmp_path}/feeds.db"
    app.config["SQLALCHEMY_BINDS"] = {"archive": f"sqlite:///{tmp_path}/archive.db"}
    app.teardown_appcontext(lambda _: teardowns.append("app"))
    app.teardown_request(lambda _: teardowns.append("request"))

    def make_site(**options):
        app.extensions.pop("sqlalchemy", None)  # only versions before 3.0.3 allow a second instance without this
        db = flask_sqlalchemy.SQLAlchemy(app, **options)

        class Entry(db.Model):
            id = db.Column(db.Integer, primary_key=True)
            position = db.Column(db.Integer, default=0)

        class Archived(db.Model):
            __bind_key__ = "archive"
            id = db.Column(db.Integer, primary_key=True)

        with app.app_context():
            db.create_all()
            engines.extend(db.engines.values())
        teardowns.clear()
        return SimpleNamespace(
            app=app,
            db=db,
            Entry=Entry,
            Archived=Archived,
            teardowns=teardowns,
            count_connections=lambda: sum(engine.pool.checkedout() for engine in engines),
        )

    yield make_site
    for engine in engines:
        engine.dispose()


@pytest.fixture
def site(make_site):
    return make_site()


def test_a_rollback_in_one_handler_does_not_drop_the_row_of_another(client, site):
    added, rolled_back = threading.Event(), threading.Event()

    def store():
        site.db.session.add(site.Entry(id=1))
        added.set()
        assert rolled_back.wait(60)
        site.db.session.commit()

    def roll_back():
        assert added.wait(60)
        site.db.session.rollback()
        rolled_back.set()

    with site.app.app_context():
        assert spread(client, range(2), store, roll_back) == [None, None]
        assert [entry.id for entry in site.Entry.query] == [1]


@pytest.mark.slow
def test_a_handler_keeps_the_rest_of_its_callers_context_and_runs_no_hook(client, site):
    variable, signals = ContextVar("variable"), []
    variable.set("the caller's")

    def look():
        flask.g.seen = True
        return flask.current_app.name, flask.g.user, flask.request.path, variable.get(), flask.url_for("index")

    site.app.add_url_rule("/", "index", lambda: "")
    with site.app.test_request_context("/start"):
        flask.g.user = "ada"
        with flask.appcontext_pushed.connected_to(lambda app, **_: signals.append(app)):
            assert spread(client, lambda: [0], look) == [("feeds", "ada", "/start", "the caller's", "/")]
        assert (flask.g.seen, site.teardowns, signals) == (True, [], [])
    assert site.teardowns == ["request", "app"]


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["return", "raise", "leave a context pushed"])
def test_the_sessions_of_every_instance_and_bind_are_removed(client, make_site, ending):
    sites, sessions = [make_site(), make_site()], []

    def query():
        for site in sites:
            sessions.append(site.db.session())
            site.Entry.query.all(), site.Archived.query.all()
        if ending == "raise":
            raise ValueError
        if ending != "return":
            sites[0].app.app_context().push()

    with sites[0].app.app_context():
        spread(client, [0], query)
        assert (len(sessions) >= 2, sites[0].count_connections()) == (True, 0)


@pytest.mark.slow
def test_a_handler_can_push_a_context_of_its_own(client, site):
    def nest():
        outer = site.db.session()
        with site.app.app_context():
            inner = site.db.session()
        return inner is outer, site.db.session() is outer

    with site.app.app_context():
        assert (spread(client, [0], nest), site.teardowns) == ([(False, True)], ["app"])


@pytest.mark.slow
def test_a_lazy_list_is_read_in_a_new_session_each_time(client, site, monkeypatch):
    monkeypatch.setattr("lessor.client.shared.spread.shard_list.REFRESH_S", 0.01)
    sessions = []

    def list_feeds():
        sessions.append(site.db.session())
        yield from site.db.session.scalars(sqlalchemy.select(site.Entry.id))

    with site.app.app_context():
        site.db.session.add(site.Entry(id=0))
        site.db.session.commit()
        spread(client, list_feeds, lambda: until(lambda: len(sessions) > 1, "a second call"))
        assert len({site.db.session(), *sessions[:2]}) == 3
        until(lambda: not site.count_connections(), "the last call to end")


@pytest.mark.slow
def test_the_callers_objects_stay_in_its_session(client, site):
    with site.app.app_context():
        site.db.session.add(entry := site.Entry(id=7))
        site.db.session.commit()
        results = spread(client, [0], lambda: (entry.id, entry in site.db.session, site.db.session.merge(entry).id))
        assert (results, entry in site.db.session) == ([(7, False, 7)], True)


def load_entries(site, count):
    site.db.session.add_all([site.Entry(id=number) for number in range(count)])
    site.db.session.commit()
    return site.Entry.query.all()


@pytest.mark.parametrize("has_own_context", [False, True])
@pytest.mark.parametrize("options", [{}, {"scopefunc": threading.get_ident}], ids=["by context", "by thread"])
def test_a_write_through_the_callers_query_is_refused_only_during_the_spread(
    client, make_site, options, has_own_context
):
    def write():
        with site.app.app_context() if has_own_context else nullcontext():
            for attempt in (partial(query.update, {"position": 1}), query.delete):
                with pytest.raises(lessor.LockMisused, match="build the query"):
                    attempt()
            site.Entry.query.update({"position": 2})
            site.db.session.commit()
            return query.count()

    site = make_site(session_options=options)
    with site.app.app_context():
        load_entries(site, 1)
        query = site.Entry.query
        assert spread(client, [0], write) == [1]
        assert list(site.db.session().dispatch.do_orm_execute) == []
        assert query.filter_by(position=2).delete() == 1


def test_a_write_through_a_dynamic_relationship_of_the_callers_object_is_refused(client, site):
    class Feed(site.db.Model):
        id = site.db.Column(site.db.Integer, primary_key=True)
        entries = site.db.relationship(site.Entry, primaryjoin="Feed.id == foreign(Entry.position)", lazy="dynamic")

    def write():
        with pytest.raises(lessor.LockMisused, match="build the query"):
            feed.entries.delete()

    with site.app.app_context():
        site.db.create_all()
        site.db.session.add(feed := Feed(id=1))
        site.db.session.commit()
        assert spread(client, [0], write) == [None]


def test_a_session_that_is_shared_on_purpose_saves_the_callers_query(client, make_site):
    def write():
        query.update({"position": 1})
        site.db.session.commit()

    site = make_site(session_options={"scopefunc": lambda: None})
    with site.app.app_context():
        load_entries(site, 1)
        query = site.Entry.query
        assert (spread(client, [0], write), query.one().position) == ([None], 1)


def test_a_write_through_the_callers_query_is_refused_in_the_lists_function(client, site):
    def list_shards():
        try:
            query.delete()
        except lessor.LockMisused as error:
            errors.append(error)
        return [0]

    with site.app.app_context():
        query, errors = site.Entry.query, []
        spread(client, list_shards, lambda: None)
    assert errors


def test_commits_that_would_miss_the_callers_objects_raise(client, site):
    handlers, commits, statements = 4, 50, []

    def change(number):
        for entry in entries[number::handlers]:
            entry.position += 1  # the caller's set of modified objects grows while the other handlers check it
            with pytest.raises(lessor.LockMisused, match="load the objects again"):
                site.db.session.commit()

    with site.app.app_context():
        entries = load_entries(site, handlers * commits)
        sqlalchemy.event.listen(site.db.engine, "before_cursor_execute", lambda *args: statements.append(args[2]))
        interval = sys.getswitchinterval()
        sys.setswitchinterval(1e-6)
        try:
            results = spread(client, range(handlers), *[partial(change, number) for number in range(handlers)])
        finally:
            sys.setswitchinterval(interval)
        assert (results, statements, len(site.db.session.dirty)) == ([None] * handlers, [], len(entries))


@pytest.mark.slow
@pytest.mark.parametrize("place", ["after remove", "own context", "list", "after an autoflush"])
def test_a_missed_object_fails_the_commit_of_every_new_session(client, site, place):
    refused = []

    def change():
        site.db.session()
        site.db.session.remove()
        with site.app.app_context() if place == "own context" else nullcontext():
            entry.position += 1
            if place == "after an autoflush":
                sqlalchemy.orm.object_session(entry).query(site.Entry).count()  # as a lazy load does
            site.db.session.add(site.Archived(id=1))
            try:
                site.db.session.commit()
            except lessor.LockMisused:
                refused.append(place)
        return [0]

    with site.app.app_context():
        (entry,) = load_entries(site, 1)
        spread(client, *((change, list) if place == "list" else ([0], change)))
        assert (set(refused), site.Archived.query.count()) == ({place}, 0)


def test_an_assignment_that_changes_nothing_does_not_fail_a_commit(client, site):
    def store():
        site.db.session.add(site.Archived(id=1))
        site.db.session.commit()

    with site.app.app_context():
        (entry,) = load_entries(site, 1)
        entry.position += 0
        assert (spread(client, [0], store), site.Archived.query.count()) == ([None], 1)


@pytest.mark.slow
def test_commits_that_miss_nothing_succeed(client, site):
    def change():
        site.db.session(autoflush=False)  # this raises if the handler's session has been created for it
        site.db.session.remove()
        site.db.session.get(site.Entry, entry.id).position += 1
        site.db.session.commit()

    with site.app.app_context():
        (entry,) = load_entries(site, 1)
        assert spread(client, [0], change) == [None]
        entry.position = 5
        with site.app.app_context():  # outside a handler
            site.db.session.commit()


@pytest.mark.slow
def test_a_session_that_the_application_shares_on_purpose_is_not_removed(client, make_site):
    site = make_site(session_options={"scopefunc": lambda: "everyone"})
    with site.app.app_context():
        site.db.session.add(entry := site.Entry(id=7))
        spread(client, [0], site.db.session)
        assert entry in site.db.session


@pytest.mark.slow
def test_an_application_without_the_extension_keeps_its_context(client):
    with flask.Flask("plain").app_context() as context:
        assert spread(client, [0], flask.globals.app_ctx._get_current_object) == [context]


@pytest.mark.slow
def test_a_cleanup_that_fails_is_logged_and_keeps_neither_the_shard_nor_other_sessions(client, make_site, caplog):
    broken, sound = make_site(), make_site()

    def query():
        broken.db.session().close = sys.exit
        sound.Entry.query.all()

    with sound.app.app_context():
        spread(client, [0], query)
        assert sound.count_connections() == 0
    until(lambda: not client.leases(), "the shard to be released")
    assert [record.exc_info[0] for record in caplog.records if "database" in record.message] == [SystemExit]


@pytest.mark.deep
@pytest.mark.parametrize("mode", ["threads", "gevent"])
def test_django_connections_are_closed_by_the_threads_that_own_them(node, client, tmp_path, mode):
    pytest.importorskip("django"), pytest.importorskip("gevent")
    program = Path(__file__).with_name("programs") / "database_threads.py"
    command = [sys.executable, program, mode, node.endpoints, client.namespace, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
