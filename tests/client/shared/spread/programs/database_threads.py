"""Runs spreads before and after Django is configured, and checks which connections and sessions they close."""

# ruff: noqa: E402 - the order of the imports is what is tested

import sys

mode, endpoints, namespace, folder = sys.argv[1:]
if mode == "gevent":
    from gevent import monkey

    monkey.patch_all()

import asyncio
import logging
import os
import threading
import warnings

import lessor
from lessor.client.sync.spread_runner import SpreadRunner

client = lessor.connect(endpoints, namespace)


def spread(step, shards=("a",)):
    done, results = threading.Event(), []

    def follow(shard):
        try:
            results.append(step(shard))
        finally:
            done.set()
        shard.sleep()

    client.spread("feeds", shards, follow, settle=0, ttl=3600, until=done)
    return results[0]


spread(id)
assert not {"django", "flask", "sqlalchemy"} & set(sys.modules)

import django
from django.conf import settings
from django.db import connections, transaction

spread(id)
assert not settings.configured

databases = {alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder}/{alias}"} for alias in ("default", "b")}
settings.configure(DATABASES=databases | {"unused": {"ENGINE": "not.installed"}})
django.setup()


def connect(alias="default"):
    connections[alias].ensure_connection()
    return connections[alias]


def on_close(connection, action):
    close = connection.close
    connection.close = lambda: (close(), action())


callers, held = connect(), []
callers.cursor().execute("CREATE TABLE entry (id)")


def use_both(shard):
    on_close(connect(), lambda: held.append(client.try_acquire(shard.lease.path) is None))
    return connect(), connect("b")


assert [each.connection for each in spread(use_both)] == [None, None]
assert held == [True]
assert callers.connection is not None


def leave_a_transaction_open(_):
    transaction.atomic().__enter__()
    connect().cursor().execute("INSERT INTO entry VALUES (1)")
    return connect()


assert spread(leave_a_transaction_open).closed_in_transaction
assert callers.cursor().execute("SELECT * FROM entry").fetchall() == []


def borrow(_):
    connections["default"] = callers


spread(borrow)
callers.inc_thread_sharing()
spread(borrow)
assert callers.connection is not None


def fork(_):
    parent = os.getpid()
    on_close(connect(), lambda: os.getpid() == parent or os._exit(1))
    if child := os.fork():
        return os.waitpid(child, 0)[1]
    SpreadRunner._end_handler = lambda *_: os._exit(0)  # in the child, once the cleanup is over
    logging.disable()
    raise SystemExit


if mode == "threads":
    warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
    assert spread(fork) == 0


def list_feeds():
    on_close(connect(), closed.set)
    return ["a"]


closed = threading.Event()
spread(id, list_feeds)
assert closed.wait(60)


async def spread_in_asyncio():
    done = asyncio.Event()

    async def follow(shard):
        done.set()
        await shard.sleep()

    async with lessor.aio.connect(endpoints, namespace) as own:
        await own.spread("feeds", list_feeds, follow, settle=0, until=done)


if mode == "threads":
    closed = threading.Event()
    asyncio.run(spread_in_asyncio())
    assert closed.wait(60)

import flask
import flask_sqlalchemy

app = flask.Flask("feeds")
app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{folder}/default"
db = flask_sqlalchemy.SQLAlchemy(app)
with app.app_context():
    session, _ = spread(lambda _: (db.session(), db.session.connection()))
    assert session is not db.session()
    assert db.engine.pool.checkedout() == 0
client.close()
