"""`lessor serve --store`: a node with its journal in PostgreSQL. Skipped without a server or without psycopg."""

import contextlib
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.core.extras import explain_install

from ..support import postgres
from ..support.waiting import until
from .commands import Run, finish, run_process, serving

pytestmark = pytest.mark.deep

PASSWORD = "hunter2"


@pytest.fixture
def store(postgres_host: str, monkeypatch: pytest.MonkeyPatch) -> str:
    """The URL of an empty database, which is also in LESSOR_STORE."""
    psycopg = pytest.importorskip("psycopg")
    with psycopg.connect(host=postgres_host, user=postgres.USER, dbname=postgres.DATABASE) as connection:
        connection.execute("DROP SCHEMA IF EXISTS lessor_journal, lessor_leases CASCADE")
    url = f"postgresql://{postgres.USER}:{PASSWORD}@/{postgres.DATABASE}?host={postgres_host}"
    monkeypatch.setenv("LESSOR_STORE", url)
    return url


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGKILL])
def test_lease_survives_a_node_restart(
    store: str, arguments: list[str], endpoint: str, tmp_path: Path, signum: signal.Signals
) -> None:
    with serving(*arguments) as process, lessor.connect(endpoint) as client:
        token = client.acquire("x", ttl=600, detached=True).token
        process.send_signal(signum)
        finish(process)
    assert not (tmp_path / "data" / "journal.db").exists()
    with serving(*arguments), lessor.connect(endpoint) as client:
        assert client.describe("x")[0].token == token


def test_node_exits_when_it_loses_its_database(
    store: str, arguments: list[str], endpoint: str, postgres_host: str
) -> None:
    import psycopg

    with serving(*arguments, "--log-level", "debug") as process:
        with lessor.connect(endpoint, request_timeout=1) as client:
            client.acquire("x", ttl=60)
            with psycopg.connect(host=postgres_host, user=postgres.USER, dbname=postgres.DATABASE) as connection:
                connection.execute(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'lessor node 1'"
                )

            def has_exited() -> bool:
                with contextlib.suppress(lessor.LessorError):
                    client.acquire("y", ttl=60, timeout=1)
                return process.poll() is not None

            until(has_exited, "the node to end", interval=0)
        result = finish(process)
    assert result.code == exit_codes.NODE_FAILED
    assert "the connection was lost, and the outcome of the last commit is unknown. Restart the node" in result.err
    assert PASSWORD not in result.err
    with serving(*arguments), lessor.connect(endpoint) as client:
        assert client.describe("x"), "the next start finds everything"


def test_a_database_that_cannot_be_reached_gives_one_line_without_the_password(
    store: str, arguments: list[str]
) -> None:
    result = run_process(*arguments, "--store", store.replace("host=", "port=1&host="))
    assert result.code == exit_codes.NODE_FAILED
    assert result.err.startswith(
        "lessor serve: cannot open the journal in postgresql://lessor:***@/postgres?port=1&host="
    )
    assert result.err.count("\n") == 1
    assert PASSWORD not in result.err


def test_only_a_node_with_a_store_needs_the_driver(arguments: list[str]) -> None:
    prelude = "import sys; sys.modules['psycopg'] = None; "
    subprocess.run([sys.executable, "-c", f"{prelude}import lessor.actors.node"], check=True)
    node = f"{prelude}from lessor.cli.main import main; sys.exit(main())"
    command = [sys.executable, "-c", node, *arguments, "--store", "postgresql://h/db"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == exit_codes.USAGE
    hint = explain_install("postgresql")
    assert result.stderr == f"lessor serve: psycopg is not installed; {hint}\n"


def test_config_show_hides_the_password(run: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    url = f"postgresql://me:{PASSWORD}@db1/lessor1"
    (tmp_path / "lessor.toml").write_text(f'[serve]\nstore = "{url}"\n')
    from_file = run("config", "show", "--config", str(tmp_path / "lessor.toml"))
    monkeypatch.setenv("LESSOR_STORE", url)
    for result in (from_file, run("config", "show", "serve"), run("config", "show", "serve", "--json")):
        assert "postgresql://me:***@db1/lessor1" in result.out
        assert PASSWORD not in result.out + result.err
