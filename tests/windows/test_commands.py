"""The `lessor` command, and the features that need POSIX."""

import json
import re
import urllib.request
from pathlib import Path

import pytest

import lessor
from lessor.cli.app import COMMAND_MODULES, main
from lessor.transport.ports import reserve_base_port

from .programs import LESSOR, PYTHON, WAIT_S, press_ctrl_c, read_until, run, with_ctrl_c

INTERRUPTIBLE = (*PYTHON, with_ctrl_c("from lessor.cli.main import main; sys.exit(main())"))
REFUSAL = "is not supported on Windows; use WSL or Docker"
MEMBERS = "1=127.0.0.1:7411,2=127.0.0.1:7421"

RUN = [
    "status",
    "ls",
    "show job",
    "top --once",
    "doctor",
    "ping",
    "sessions",
    "leader transfer --to 1",
    "member list",
    "namespace create shop",
    "namespaces",
    "semaphore create seats --limit 3",
    "semaphores",
    "pin job backup",
    "pins",
    "unpin job backup",
    "register ls",
    "backup state.lessor",
    "break job --yes --reason test",
    "keys new service --keys keys",
    "config show",
    "completion bash",
    "manual",
]
REFUSED = [
    "lock job -- whoami",
    "demo",
    "bench",
    "chaos --local",
    f"serve --node-id 1 --cluster {MEMBERS} --data data",
    "serve --node-id 1 --cluster 1=127.0.0.1:7411 --data data --join",
]


@pytest.fixture
def node(monkeypatch):
    with lessor.embedded() as node:
        monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
        node.wait_ready(WAIT_S)
        yield node


def test_every_command_is_covered():
    separately = {"local", "restore", "hold", "watch", "web"}
    need_more = {"init"}  # nodes that wait to join
    assert {line.split()[0] for line in RUN + REFUSED} | separately | need_more == COMMAND_MODULES.keys()


def test_version_and_help():
    assert run(LESSOR, "--version").stdout == f"lessor {lessor.__version__}\n"
    assert r"`set LESSOR_ENDPOINTS=local:C:\locks` and `lessor hold NAME`" in run(LESSOR, "--help").stdout


def test_paths_in_a_configuration_file(capsys, tmp_path):
    command = ["config", "show", "serve", "--config", "lessor.toml"]
    Path("lessor.toml").write_text(r"data = '%LOCALAPPDATA%\locks'")
    assert main(command) == 0
    assert str(tmp_path / "AppData" / "locks") in capsys.readouterr().out
    Path("lessor.toml").write_text(r'data = "C:\Users\me"')
    with pytest.raises(SystemExit):
        main(command)
    assert "single quotes" in capsys.readouterr().err


def test_the_commands_that_talk_to_a_cluster_work(node, capsys):
    with lessor.connect(node.endpoints) as client:
        client.acquire("job", ttl=300)
        for line in RUN:
            assert main(line.split()) == 0, (line, capsys.readouterr())


def test_the_commands_that_need_posix_say_so():
    program = "import sys; from lessor.cli.app import main; print(*(main(line.split()) for line in sys.argv[1:]))"
    done = run(*PYTHON, program, *REFUSED)  # in one process, since each takes seconds to start under Wine
    assert done.stdout.split() == ["2"] * len(REFUSED)
    assert [REFUSAL in line for line in done.stderr.splitlines()] == [True] * len(REFUSED), done.stderr
    assert list(Path().iterdir()) == []


@pytest.mark.parametrize(
    "use",
    [
        lambda: lessor.embedded("data", node_id=1, cluster=MEMBERS),
        lambda: lessor.connect("127.0.0.1:1").acquire("job", keeper="process"),
        lambda: lessor.testing.Cluster(3),
        lambda: lessor.testing.Cluster(1, processes=True),
        lambda: lessor.fencing.FileGate("tokens"),
        lambda: lessor.fencing.guarded_write("report", b"", 7),
    ],
    ids=["cluster", "keeper", "test cluster", "processes", "file gate", "file guard"],
)
def test_a_call_that_needs_posix_says_so(use):
    with pytest.raises(lessor.BadRequest, match=REFUSAL):
        use()
    assert list(Path().iterdir()) == []


@pytest.mark.parametrize("signal", ["SIGINT", "SIGBREAK"])
def test_a_development_server_stops_on_ctrl_c_and_deletes_its_data(start, tmp_path, monkeypatch, signal):
    (temporary := tmp_path / "temporary").mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    with reserve_base_port() as port:
        server = start(*INTERRUPTIBLE, "serve", "--dev", "--port", str(port))
        read_until(server.stdout, "$env:LESSOR_ENDPOINTS")
    with lessor.connect(f"127.0.0.1:{port}") as client, client.lock("job"):
        assert list(temporary.iterdir())
    status, output = press_ctrl_c(server, signal)
    assert status == 0, output
    assert list(temporary.iterdir()) == []


def test_a_killed_development_server_restarts_with_its_lease(start):
    with reserve_base_port() as port, lessor.connect(f"127.0.0.1:{port}") as client:
        command = (LESSOR, "serve", "--dev", "--port", str(port), "--data", "data")
        server = start(*command)
        read_until(server.stdout, "$env:LESSOR_ENDPOINTS")
        lease = client.acquire("job", ttl=300)
        server.kill()
        server.communicate(timeout=WAIT_S)
        read_until(start(*command).stdout, "$env:LESSOR_ENDPOINTS")
        lease.renew()
        assert [view.token for view in client.leases()] == [lease.token]


def test_hold_and_watch_run_until_ctrl_c(node, start):
    watch = start(*INTERRUPTIBLE, "watch", "job", "--json", "--since", "0")
    hold = start(*INTERRUPTIBLE, "hold", "job")
    read_until(hold.stdout, "holding")
    status, output = press_ctrl_c(hold)
    assert (status, output) == (0, "released 'job'\n")
    assert json.loads(read_until(watch.stdout, "released"))["kind"] == "released"
    assert press_ctrl_c(watch)[0] in (0, 130)


def test_a_closed_pipe_ends_a_command_quietly(node, start):
    watch = start(LESSOR, "watch", "--all", "--json", "--since", "0")
    watch.stdout.close()
    with lessor.connect(node.endpoints) as client:
        client.acquire("job")
        assert watch.wait(WAIT_S) == 141
    assert "cannot write" not in watch.stderr.read()


def test_the_dashboard_and_its_api_are_served(node, start):
    web = start(*INTERRUPTIBLE, "web", "--port", "0")
    url = re.search(r"http://\S+", read_until(web.stderr, "listening at"))[0]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with lessor.connect(node.endpoints) as client, client.lock("nightly-report"):
        for path, kind, text in [
            ("/", "text/html", "main.js"),
            ("/static/main.js", "text/javascript", "import"),
            ("/api/leases", "application/json", "nightly-report"),
        ]:
            with opener.open(url + path, timeout=WAIT_S) as response:
                assert response.headers.get_content_type() == kind
                assert text in response.read().decode()
    status, output = press_ctrl_c(web)
    assert status == 0, output
