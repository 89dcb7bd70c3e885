"""One rule says where the locks are, at every entry point, and settings that would split them are refused."""

import asyncio
import dataclasses
import gc
import inspect
import io
import os
import pickle
import re
import weakref
from contextlib import redirect_stderr
from unittest import mock

import pytest

import lessor
from lessor.cli.app import main
from lessor.client.shared.settings import location as settings
from lessor.client.shared.settings.client_config import Options, SessionOptions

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


JOBS = [lessor.recipes.singleton("job")(lambda _: lessor.recipes.job_lease()), lambda _: asyncio.run(job_async())]
LOCKS = [lock, semaphore, lambda _: asyncio.run(lock_async()), *JOBS]
DEFAULTS = [*LOCKS, lambda _: lessor.default_client(), lambda _: lessor.aio.default_client()]
CLIENTS = [lessor.connect, lessor.Client, lessor.aio.connect, lessor.aio.Client]
ENTRIES = [*DEFAULTS, *[lambda _, create=create: create() for create in CLIENTS]]
each_client = pytest.mark.parametrize("create", CLIENTS, ids=["connect", "Client", "aio.connect", "aio.Client"])

UNUSED = "tcp://127.0.0.1:1"


@pytest.fixture(autouse=True)
def _no_settings(monkeypatch):
    monkeypatch.setattr(settings, "_configured", None)
    monkeypatch.setattr(settings, "_connected", weakref.WeakKeyDictionary())
    forget_warnings()


@pytest.fixture
def url(node):
    return node.endpoints.replace("tcp://", "lessor://") + "/shop"


@pytest.mark.parametrize("source", mostly_slow(["LESSOR_NAMESPACE", "URL", "configure", "configure over a URL"]))
def test_every_call_has_the_same_namespace(node, url, monkeypatch, caplog, source):
    endpoints = {"URL": url, "configure over a URL": url + "ping"}.get(source, node.endpoints)
    monkeypatch.setenv("LESSOR_ENDPOINTS", endpoints)
    monkeypatch.setenv("LESSOR_NAMESPACE", {"LESSOR_NAMESPACE": "shop", "configure": "overridden"}.get(source, ""))
    if source.startswith("configure"):
        lessor.configure(namespace="shop")
    assert {entry(None).namespace for entry in ENTRIES} == {"shop"}
    assert {create(node.endpoints).namespace for create in CLIENTS} == {"shop"}
    assert {create(namespace="default").namespace for create in CLIENTS} == {"default"}
    assert not caplog.messages


@each_client
def test_a_url_in_the_argument_wins_over_configure(url, create):
    lessor.configure(UNUSED, "configured")
    assert create(url).namespace == "shop"


def test_a_job_of_staging_does_not_skip_that_of_production(node, monkeypatch):
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
    job = lessor.singleton("billing", min_hold="1d")(lambda: "ran")
    for namespace, outcome in (("staging", "ran"), ("production", "ran"), ("production", lessor.recipes.SKIPPED)):
        monkeypatch.setenv("LESSOR_NAMESPACE", namespace)
        assert job() == outcome


def test_no_call_has_endpoints_of_its_own():
    for entry in [*LOCKS, *ENTRIES[-len(CLIENTS) :]]:
        with pytest.raises(lessor.BadRequest, match="no endpoints"):
            entry(None)


@each_client
def test_connect_takes_the_configured_key_only_with_the_configured_endpoints(monkeypatch, tmp_path, create):
    def find_key(*arguments, **options):
        return create(*arguments, **options)._config.to_settings().key

    monkeypatch.setattr("lessor.client.shared.settings.client_config.load_credentials", lambda _: None)
    monkeypatch.setenv("LESSOR_ENDPOINTS", UNUSED)
    monkeypatch.setenv("LESSOR_KEY", str(tmp_path / "variable.key"))
    lessor.configure(key=tmp_path / "configured.key")
    assert find_key() == str(tmp_path / "variable.key")
    lessor.configure(UNUSED, key=tmp_path / "configured.key")
    assert find_key() == str(tmp_path / "configured.key")
    assert find_key(key="") == ""
    assert find_key("127.0.0.1:2") == str(tmp_path / "variable.key")


@each_client
def test_connect_never_follows_a_fixture(monkeypatch, create):
    with settings.use_test_cluster("tcp://127.0.0.1:2", "/missing/fixture.key"):
        with pytest.raises(lessor.BadRequest, match="no endpoints"):
            create()
        monkeypatch.setenv("LESSOR_ENDPOINTS", UNUSED)
        assert create()._config.endpoints == [UNUSED]
        monkeypatch.delenv("LESSOR_ENDPOINTS")
        lessor.configure(UNUSED, "shop")
        config = create()._config
    assert (config.endpoints, config.namespace, config.to_settings().key) == ([UNUSED], "shop", None)


@pytest.mark.slow
@pytest.mark.parametrize("variable", ["local:relative", "lessor://127.0.0.1:1/"])
def test_a_fixture_replaces_endpoints_that_would_be_refused(monkeypatch, lessor_node, variable):
    monkeypatch.setenv("LESSOR_ENDPOINTS", variable)
    monkeypatch.setenv("LESSOR_NAMESPACE", "shop")
    assert {entry(None).namespace for entry in DEFAULTS} == {lessor_node.client().namespace} == {"shop"}
    monkeypatch.delenv("LESSOR_NAMESPACE")
    assert lock(None).namespace == lessor_node.client().namespace == "default"


@each_client
def test_connect_refuses_to_choose_between_configure_and_the_variable(monkeypatch, tmp_path, create):
    lessor.configure("127.0.0.1:1,127.0.0.1:11")
    for variable in ("hunter2.example", "lessor://127.0.0.1:21/shop", f"local:{tmp_path}"):
        monkeypatch.setenv("LESSOR_ENDPOINTS", variable)
        for options in ({}, {"namespace": "shop"}):
            with pytest.raises(lessor.BadRequest, match="LESSOR_ENDPOINTS names other nodes; remove one") as caught:
                create(**options)
            assert "hunter2" not in str(caught.value)
        assert create(UNUSED)._config.endpoints == [UNUSED]
    for variable in ("", "lessor://127.0.0.1:11,127.0.0.1:1", UNUSED):
        monkeypatch.setenv("LESSOR_ENDPOINTS", variable)
        assert create()._config.endpoints == [UNUSED, "tcp://127.0.0.1:11"]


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
    settings.store_settings(None)
    assert lessor.connect(f"local:{tmp_path}").namespace == "default"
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
    entries = [*LOCKS, *ENTRIES[-len(CLIENTS) :], *CLIENTS, lessor.configure]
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
            return call()

    return use


def start_tooz(text):
    tooz = pytest.importorskip("tooz")
    try:
        pytest.importorskip("tooz.coordination").get_coordinator(text, b"one")
    except tooz.ToozError as error:
        raise lessor.BadRequest(str(error)) from None


def run_command(*arguments):
    """Raise a usage error as `BadRequest`."""
    with redirect_stderr(io.StringIO()) as errors:
        try:
            code = main(list(arguments))
        except SystemExit as error:
            code = error.code
    if code == 2:
        raise lessor.BadRequest(errors.getvalue())
    assert code == 0, errors.getvalue()


def create_web_app(text):
    pytest.importorskip("lessor.web.app").make_app(text, access_token=None)


def list_nodes():
    return os.environ["LESSOR_ENDPOINTS"].split("/")[2]


URL_READERS = {
    "connect": lessor.connect,
    "aio.connect": lessor.aio.connect,
    "configure": lessor.configure,
    "connect, from the variable": from_environment(lessor.connect),
    "aio.connect, from the variable": from_environment(lessor.aio.connect),
    "connect with nodes, from the variable": from_environment(lambda: lessor.connect(list_nodes())),
    "configure with nodes, from the variable": from_environment(lambda: lessor.configure(list_nodes())),
    "lock": from_environment(lambda: lock(None)),
    "aio.lock": from_environment(lambda: asyncio.run(lock_async())),
    "singleton": from_environment(lambda: JOBS[0](None)),
    "aio.singleton": from_environment(lambda: JOBS[1](None)),
    "CLI": lambda text: run_command("ls", "--endpoints", text),
    "CLI, from the variable": from_environment(lambda: run_command("ls")),
    "CLI with nodes, from the variable": from_environment(lambda: run_command("ls", "--endpoints", list_nodes())),
    "tooz": start_tooz,
    "web": create_web_app,
}
each_reader = pytest.mark.parametrize("read", mostly_slow(URL_READERS.values()), ids=URL_READERS)


@each_reader
def test_a_url_that_was_cut_short_is_refused_unless_a_namespace_is_set(node, monkeypatch, read):
    nodes = node.endpoints.replace("tcp", "lessor")
    for tail in (",", "/", ",/", "/ "):
        with pytest.raises(lessor.BadRequest, match=r"ends without a namespace.*/default"):
            read(nodes + tail)
    for tail in ("", "/default", ",/default/"):
        read(nodes + tail)
        settings.store_settings(None)
    monkeypatch.setenv("LESSOR_NAMESPACE", "shop")
    read(nodes + "/")


def test_a_namespace_in_code_or_on_the_command_line_completes_a_url(node, monkeypatch):
    cut = node.endpoints.replace("tcp", "lessor") + "/"
    monkeypatch.setenv("LESSOR_ENDPOINTS", cut)
    assert {create(*given, namespace="default").namespace for create in CLIENTS for given in ([], [cut])} == {"default"}
    run_command("ls", "--namespace", "default")
    run_command("status")  # has no namespace
    start_tooz(cut + "?namespace=shop")
    for arguments in ([None, "shop"], [cut, "shop"], [cut]):
        lessor.configure(*arguments)
        assert {entry(None).namespace for entry in ENTRIES} == {"shop"}


@each_reader
def test_a_namespace_as_an_env_file_leaves_it_is_refused(node, monkeypatch, read):
    nodes = node.endpoints.replace("tcp", "lessor")
    for value in ('"shop"', "'shop'", '""', "shop ", " shop", "shop\r", "shop # live", '"shop"#live', "# none"):
        monkeypatch.setenv("LESSOR_NAMESPACE", value)
        with pytest.raises(lessor.BadRequest, match=r"LESSOR_NAMESPACE is .* remove them, .* as an argument"):
            read(nodes)
    for value in ("my shop", "bob's", "shop#1"):
        monkeypatch.setenv("LESSOR_NAMESPACE", value)
        read(nodes)


def test_a_namespace_with_quotes_stays_reachable_by_argument(node, monkeypatch, capsys):
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
    monkeypatch.setenv("LESSOR_NAMESPACE", '"shop"')
    with lessor.connect(namespace='"shop"') as client, client.lock("quoted"):
        run_command("ls", "--namespace", '"shop"')
    assert "quoted" in capsys.readouterr().out
    lessor.configure(namespace='"shop"')
    assert {entry(None).namespace for entry in ENTRIES} == {'"shop"'}


DIRECTORY_READERS = {name: read for name, read in URL_READERS.items() if name != "tooz" and "with nodes" not in name}
DIRECTORY_READERS["local stop"] = lambda text: run_command("local", "stop", text)


@pytest.mark.parametrize("read", mostly_slow(DIRECTORY_READERS.values()), ids=DIRECTORY_READERS)
def test_a_directory_that_is_not_absolute_is_refused_and_shown(monkeypatch, tmp_path, read):
    monkeypatch.chdir(tmp_path)
    for path in ("locks", "./locks", "$HOME/locks", " /locks", '"/locks"', "~no-such-user/locks"):
        with pytest.raises(lessor.BadRequest, match="absolute path") as caught:
            read(f"local:{path}")
        assert repr(f"local:{tmp_path.resolve() / path}") in str(caught.value)
    assert list(tmp_path.iterdir()) == []


def test_a_directory_may_be_in_the_home_directory(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    assert lessor.connect("local:~/locks")._config.endpoints == [f"local:{tmp_path.resolve()}/locks"]


def test_configuring_again_keeps_what_it_does_not_name(url, node, monkeypatch, caplog):
    monkeypatch.setenv("LESSOR_ENDPOINTS", "lessor://127.0.0.1:1/variable")
    monkeypatch.setenv("LESSOR_KEY", "missing.key")
    lessor.configure(url, key="")
    lessor.configure(telemetry=False, holder="second")
    lease = lock(None)
    assert (lease.namespace, lease.holder) == ("shop", "second")
    lessor.configure(namespace="other")
    assert lock(None).namespace == "other"
    lessor.configure(node.endpoints, key="")
    assert {entry(None).namespace for entry in DEFAULTS} == {"other"}
    lessor.configure(url, key="")
    assert lock(None).namespace == "shop"
    assert not caplog.messages


@each_client
@pytest.mark.parametrize(
    ("given", "configured", "refusal"),
    [
        ({}, {"namespace": "shop"}, "uses the namespace 'default', but configure.. selects 'shop'"),
        ({}, {"endpoints": "lessor://127.0.0.1:1/shop"}, "uses the namespace"),
        ({}, {"endpoints": "127.0.0.1:11"}, "uses the endpoints tcp://127.0.0.1:1, but .* selects 127.0.0.1:11"),
        ({"endpoints": UNUSED}, {"namespace": "shop"}, "uses the namespace"),
        ({"namespace": "mine"}, {"endpoints": "127.0.0.1:11"}, "uses the endpoints"),
        ({"endpoints": UNUSED}, {"endpoints": "127.0.0.1:11"}, None),
        ({"namespace": "default"}, {"namespace": "shop"}, None),
        ({"endpoints": "lessor://127.0.0.1:1/mine"}, {"endpoints": "lessor://127.0.0.1:11/shop"}, None),
        ({}, {"endpoints": "127.0.0.1:1", "namespace": "default"}, None),
        ({}, {"holder": "me"}, None),
    ],
)
def test_configure_does_not_leave_an_open_client_behind(monkeypatch, create, given, configured, refusal):
    monkeypatch.setenv("LESSOR_ENDPOINTS", UNUSED)
    client = create(**given)
    if refusal:
        with pytest.raises(lessor.BadRequest, match=f"{refusal}.*close it first"):
            lessor.configure(**configured)
        assert settings._configured is None
        if inspect.isawaitable(closing := client.close()):
            asyncio.run(closing)
    lessor.configure(**configured)


@each_client
@pytest.mark.parametrize("variable", ["LESSOR_NAMESPACE", "LESSOR_ENDPOINTS"])
def test_an_env_file_that_is_loaded_late_does_not_give_a_second_place(node, monkeypatch, create, variable):
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints if variable == "LESSOR_NAMESPACE" else UNUSED)
    client = create()
    monkeypatch.setenv(variable, "shop" if variable == "LESSOR_NAMESPACE" else node.endpoints)
    for entry in [*LOCKS, lambda _: lessor.connect(), lambda _: lessor.aio.connect()]:
        with pytest.raises(lessor.BadRequest, match=r"environment has changed.*before the first client"):
            entry(None)
    assert lessor.connect(node.endpoints, "other").namespace == "other", "it takes nothing from the settings"
    if inspect.isawaitable(closing := client.close()):
        asyncio.run(closing)
    lock(None)


def test_the_default_client_follows_the_environment_only_while_it_holds_nothing(node, monkeypatch):
    monkeypatch.setattr("lessor.client.shared.client_ref._pool", {})
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
    with lessor.lock("outer"):
        monkeypatch.setenv("LESSOR_NAMESPACE", "shop")
        for entry in (lock, lambda _: lessor.connect()):
            with pytest.raises(lessor.BadRequest, match="environment has changed"):
                entry(None)
    with lessor.lock("outer") as outer:
        lessor.configure(namespace="deliberate")
        assert (outer.namespace, lock(None).namespace) == ("shop", "deliberate")


@each_client
def test_a_dropped_client_or_the_default_one_does_not_stop_configure(url, monkeypatch, create):
    monkeypatch.setenv("LESSOR_ENDPOINTS", url)
    lock(None)
    gc.disable()
    try:
        cycle = [create()]
        cycle.append(cycle)
        del cycle
        lessor.configure(namespace="other")
    finally:
        gc.enable()
    assert lock(None).namespace == "other"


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
