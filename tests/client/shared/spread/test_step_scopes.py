"""The guide's scope for each step keeps the pool free, and replaces a broken connection."""

import re
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from ....docs.manual import page_with
from ....support import postgres
from ....support.tiers import mostly_deep

pytestmark = pytest.mark.slow


def read_scope(framework):
    table = page_with("Around each step").text.partition("Around each step")[2]
    return re.search(rf"(?m)^\| {framework} \|.*?`(.+?)`", table)[1]


@pytest.mark.parametrize(("is_advised", "kept"), [(True, 0), (False, 3)])
def test_sleeping_flask_handlers_keep_no_connection(client, tmp_path, is_advised, kept):
    app = pytest.importorskip("flask").Flask("feeds")
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{tmp_path}/feeds.db"
    db = pytest.importorskip("flask_sqlalchemy").SQLAlchemy(app)
    scope = read_scope("Flask-SQLAlchemy") if is_advised else "if True:"
    counts, done = [], threading.Event()
    asleep = threading.Barrier(3, action=lambda: (counts.append(db.engine.pool.checkedout()), done.set()))

    def follow(shard):
        exec(f"{scope} db.session.scalar(db.select(1))", {"app": app, "db": db})
        asleep.wait(60)
        shard.sleep()

    with app.app_context():
        client.spread("feeds", range(3), follow, settle=0, ttl=3600, until=done)
        db.engine.dispose()
    assert counts == [kept]


@pytest.mark.parametrize(
    ("framework", "without"),
    [("Django", "with contextlib.nullcontext():"), ("Django in asyncio", "close_old_connections()")],
)
@pytest.mark.parametrize(("is_advised", "outcome"), mostly_deep([(True, "recovered"), (False, "broken")]))
def test_django_handlers_replace_a_broken_connection(
    node, client, postgres_host, framework, without, is_advised, outcome
):
    pytest.importorskip("django"), pytest.importorskip("psycopg")
    program = Path(__file__).with_name("programs") / "step_scopes.py"
    scope = read_scope(framework) if is_advised else without
    arguments = [scope, node.endpoints, client.namespace, postgres_host, postgres.USER, postgres.DATABASE]
    done = subprocess.run([sys.executable, program, *arguments], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.strip(), done.stderr) == (0, outcome, "")
