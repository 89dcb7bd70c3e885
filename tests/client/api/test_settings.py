"""Every entry point either uses the configured namespace or warns, wherever the setting came from."""

import asyncio
import dataclasses
import inspect
import pickle
import re
import weakref
from unittest import mock

import pytest

import lessor
from lessor.cli.app import main
from lessor.client.shared import settings
from lessor.client.shared.client import Options, SessionOptions

from ...support.given_warnings import forget_warnings
from ...support.tiers import mostly_slow


def lock(_):
    with lessor.lock("x") as lease:
        return lease


async def lock_async():
    async with lessor.aio.lock("x") as lease:
        return lease


@lessor.recipes.aio.singleton("job")
async def job_async():
    return lessor.recipes.aio.job_lease()


def semaphore(_):
    with lessor.semaphore("x", 1) as lease:
        return lease


FOLLOW = [lock, semaphore, lambda _: asyncio.run(lock_async()), lambda cluster: cluster.client()]
JOBS = [lessor.recipes.singleton("job")(lambda _: lessor.recipes.job_lease()), lambda _: asyncio.run(job_async())]
IGNORE = [
    lambda cluster, create=create: create(cluster.endpoints)
    for create in (lessor.connect, lessor.Client, lessor.aio.connect, lessor.aio.Client)
]


@pytest.mark.slow
@pytest.mark.parametrize("source", ["LESSOR_NAMESPACE", "LESSOR setting"])
def test_a_namespace_is_never_ignored_silently(lessor_node, monkeypatch, caplog, source):
    monkeypatch.setattr(settings, "_configured", None)
    in_code = source != "LESSOR_NAMESPACE"
    monkeypatch.setenv("LESSOR_NAMESPACE", "overridden" if in_code else "shop")
    if in_code:
        lessor.configure(namespace="shop")
    for entry in FOLLOW + JOBS + IGNORE:
        forget_warnings()
        caplog.clear()
        follows = entry in FOLLOW or (in_code and entry in JOBS)
        assert entry(lessor_node).namespace == ("shop" if follows else "default")
        assert (f"{source} selects the namespace 'shop'" in caplog.text) != follows
        assert ("stop the program on all hosts at once" in caplog.text) != follows  # the advice moves these locks
    assert lessor_node.client("default").namespace == "default"


@pytest.fixture
def url(node, monkeypatch):
    monkeypatch.setattr(settings, "_configured", None)
    monkeypatch.setattr(settings, "_implicit_clients", weakref.WeakKeyDictionary())
    forget_warnings()
    return node.endpoints.replace("tcp://", "lessor://") + "/shop"


DEFAULTS = [FOLLOW[0], FOLLOW[1], *JOBS, lambda _: lessor.default_client()]
CLIENTS = [lessor.connect, lessor.Client, lessor.aio.connect, lessor.aio.Client]


@pytest.mark.slow
@pytest.mark.parametrize("source", ["variable", "code"])
def test_whatever_finds_the_cluster_finds_the_namespace(url, monkeypatch, caplog, source):
    if source == "variable":
        monkeypatch.setenv("LESSOR_ENDPOINTS", url)
    else:
        lessor.configure(url)
    arguments = () if source == "variable" else (url,)
    assert {entry(None).namespace for entry in DEFAULTS} == {"shop"}
    assert {create(*arguments).namespace for create in CLIENTS} == {"shop"}
    assert {create(*arguments, namespace="default").namespace for create in CLIENTS} == {"default"}
    assert lessor.connect([url]).namespace == "shop"
    with settings.use_test_cluster(url.removesuffix("/shop").replace("lessor:", "tcp:"), ""):
        assert {entry(None).namespace for entry in DEFAULTS} == {"shop"}
    assert not caplog.messages


def test_a_list_of_nodes_keeps_the_namespace_of_the_variable(url, node, monkeypatch, tmp_path, caplog):
    monkeypatch.setenv("LESSOR_ENDPOINTS", url)
    for endpoints in (node.endpoints, url.removesuffix("/shop")):
        lessor.configure(endpoints)
        assert {entry(None).namespace for entry in DEFAULTS} == {"shop"}
    assert not caplog.messages
    lessor.configure(f"local:{tmp_path}")
    assert lessor.default_client().namespace == "default"


@pytest.mark.parametrize(
    "text", ["redis://:s3cret@h1/0", "lessor://:s3cret@h1/shop", "lessor://u:s3/cret@h1", "lessor://h1?password=s3cret"]
)
def test_an_error_hides_a_password(text):
    with pytest.raises(lessor.BadRequest, match="lessor://h1:7411,h2") as caught:
        lessor.connect(text)
    assert "s3" not in str(caught.value)


def test_a_patch_of_the_default_client_reaches_every_caller():
    with mock.patch.object(lessor.default_client(), "describe", return_value="patched"):
        assert lessor.default_client().describe("x") == "patched"


def test_a_setting_that_contradicts_the_url_is_an_error(url, monkeypatch):
    monkeypatch.setenv("LESSOR_ENDPOINTS", url)
    monkeypatch.setenv("LESSOR_NAMESPACE", "other")
    entries = [*DEFAULTS[:-1], lambda _: lessor.connect(), lessor.connect, lessor.configure]
    for entry in entries:
        with pytest.raises(lessor.BadRequest, match="'shop', but LESSOR_NAMESPACE selects 'other'"):
            entry(url)
    assert lessor.connect(namespace="mine").namespace == "mine"
    monkeypatch.setenv("LESSOR_NAMESPACE", "shop")
    assert lock(None).namespace == "shop"


def test_a_pickled_lock_keeps_the_namespace_of_the_url(url, monkeypatch):
    monkeypatch.setenv("LESSOR_ENDPOINTS", url)
    sent = pickle.dumps(lessor.lock("x"))
    monkeypatch.setenv("LESSOR_ENDPOINTS", url.removesuffix("/shop"))
    lessor.configure(telemetry=False)
    with pickle.loads(sent) as lease:
        assert lease.namespace == "shop"
    monkeypatch.setenv("LESSOR_ENDPOINTS", url + "ping")
    with pytest.raises(lessor.BadRequest, match="the process that sent this function selects 'shop'"):
        pickle.loads(sent).acquire()


@pytest.mark.parametrize(
    "text",
    [
        "lessor://",
        "lessor:///shop",
        "lessor://h1/shop,h2",
        "lessor://h1/shop,lessor://h2/shop",
        "h1,lessor://h2/shop",
        "lessor://h1/shop?timeout=5",
        "lessor://me@h1/shop",
        "tcp://h1:7411/shop",
        "lesor://h1:7411/shop",
        *(f"lessor://h1/{path}" for path in ("shop/0", "shop:7411", "$NS", 'shop"', " shop", "sh%6fp")),
    ],
)
def test_a_malformed_url_shows_a_good_one(text):
    for call in (lessor.connect, lessor.configure):
        with pytest.raises(lessor.BadRequest, match="lessor://h1:7411,h2:7411,h3:7411/shop"):
            call(text)


@pytest.mark.parametrize("text", [" LESSOR://h1,[::1]:7421/shop/ ", "lessor://h1:7411, [::1]:7421/shop"])
def test_spellings_of_a_url(url, text):
    client = lessor.connect(text)
    assert (client._config.endpoints, client.namespace) == (["tcp://h1:7411", "tcp://[::1]:7421"], "shop")


def from_environment(call):
    def use(text):
        with mock.patch.dict("os.environ", LESSOR_ENDPOINTS=text):
            call()

    return use


def start_tooz(text):
    pytest.importorskip("tooz.coordination").get_coordinator(text, b"one")


URL_READERS = {
    "connect": lessor.connect,
    "aio.connect": lessor.aio.connect,
    "connect with a namespace": lambda text: lessor.connect(text, "default"),
    "configure": lessor.configure,
    "configure with a namespace": lambda text: lessor.configure(text, "default"),
    "connect, from the variable": from_environment(lessor.connect),
    "lock": from_environment(lambda: lock(None)),
    "singleton": from_environment(lambda: JOBS[0](None)),
    "CLI": lambda text: main(["ls", "--endpoints", text]),
    "CLI, from the variable": from_environment(lambda: main(["ls"])),
    "tooz": start_tooz,
}


@pytest.mark.parametrize("read", mostly_slow(URL_READERS.values()), ids=URL_READERS)
def test_a_url_that_was_cut_short_warns_once(node, monkeypatch, caplog, read):
    monkeypatch.setattr(settings, "_configured", None)
    for tail, warnings in ((",", 1), ("/", 1), (",/", 1), ("", 0), ("/default", 0), (",/default/", 0)):
        forget_warnings()
        settings._split_variable.cache_clear()
        caplog.clear()
        read(node.endpoints.replace("tcp", "lessor") + tail)
        assert caplog.text.count("ends without a namespace") == warnings, tail


def test_configuring_other_options_keeps_the_locks_where_they_are(url, monkeypatch, caplog):
    monkeypatch.setenv("LESSOR_ENDPOINTS", "tcp://127.0.0.1:1")
    monkeypatch.setenv("LESSOR_KEY", "missing.key")
    lessor.configure(url, key="")
    lessor.configure(telemetry=False, holder="second")
    lease = lock(None)
    assert (lease.namespace, lease.holder) == ("shop", "second")
    lessor.configure(namespace="other")
    assert lock(None).namespace == "other"
    assert not caplog.messages
    lessor.configure("tcp://127.0.0.1:2")
    assert "dropped the namespace 'other'" in caplog.text


def test_a_client_that_was_made_before_configure_is_warned_about(url, node, monkeypatch, caplog):
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
    with lessor.connect() as closed:
        pass
    deliberate = lessor.connect(namespace="default"), lessor.connect(url)
    lessor.configure(namespace="first")
    assert not caplog.text, (closed, deliberate)
    lessor.configure(node.endpoints, "default")
    with lessor.connect():
        lessor.configure(namespace="second")
    assert "selects the namespace 'second', but this client uses 'default'" in caplog.text


def test_every_signature_has_the_shared_options():
    names = [field.name for field in dataclasses.fields(SessionOptions)]
    signatures = [inspect.signature(call).parameters for call in (lessor.Client, lessor.aio.Client, lessor.configure)]
    assert len({tuple(parameters[name].default for name in names) for parameters in signatures}) == 1
    assert set(Options.__annotations__) == set(signatures[0]) - {"endpoints", "namespace"}


@pytest.mark.slow
def test_the_cli_takes_the_namespace_from_the_url(url, node, monkeypatch, tmp_path, capsys):
    def run(*arguments):
        try:
            code = main(list(arguments))
        except SystemExit as error:
            code = error.code
        return code, "".join(capsys.readouterr())

    (config := tmp_path / "lessor.toml").write_text(f'endpoints = "{url}"\n')
    with lessor.connect(url) as client, client.lock("in-shop"):
        assert "in-shop" in run("ls", "--endpoints", url)[1]
        assert "in-shop" in run("ls", "--config", str(config))[1]
        assert "in-shop" in run("ls", "--config", str(config), "--endpoints", node.endpoints)[1]
        assert "in-shop" not in run("ls", "--endpoints", url, "--namespace", "default")[1]
    assert re.search(r"namespace +shop", run("config", "show", "ls", "--config", str(config))[1])
    assert run("status", "--endpoints", url)[0] == 0
    config.write_text(f'endpoints = "{url}"\nnamespace = "other"\n')
    monkeypatch.setenv("LESSOR_ENDPOINTS", url)
    code, output = run("ls", "--config", str(config))
    assert code == 2
    assert "names the namespace 'shop', but --namespace is 'other'" in output
