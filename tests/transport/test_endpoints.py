"""Parsing endpoints and cluster lists: errors must identify the invalid part."""

import pytest

from lessor.core import limits
from lessor.core.effects import Role
from lessor.core.endpoints import for_role, is_valid, normalize, parse, parse_cluster, parse_list
from lessor.core.errors import BadRequest
from lessor.core.wire.codec import INT_MAX

from ..support.tiers import mostly_slow

HIGHEST = 65535 - limits.PORTS_PER_NODE + 1


@pytest.mark.parametrize(
    ("endpoint", "host", "port"),
    [
        ("tcp://127.0.0.1:7411", "127.0.0.1", 7411),
        ("  tcp://127.0.0.1:7411\n", "127.0.0.1", 7411),
        ("tcp://node-1.example.org:1", "node-1.example.org", 1),
        ("tcp://lessor_node1_1:7411", "lessor_node1_1", 7411),
        ("tcp://[::1]:7411", "[::1]", 7411),
        ("tcp://[fe80::1%eth0]:7411", "[fe80::1%eth0]", 7411),
        ("tcp://::1:7411", "::1", 7411),
        (f"tcp://h:{HIGHEST}", "h", HIGHEST),
        ("tcp://h:07411", "h", 7411),
    ],
)
def test_an_endpoint_is_a_host_and_a_base_port(endpoint: str, host: str, port: int) -> None:
    assert parse(endpoint) == (host, port)


@pytest.mark.parametrize(
    ("endpoint", "reason"),
    mostly_slow(
        [
            ("", r"must look like tcp://HOST:PORT, got ''"),
            ("127.0.0.1:7411", r"must look like tcp://HOST:PORT, got '127.0.0.1:7411'"),
            ("ipc://127.0.0.1:7411", r"must look like tcp://HOST:PORT, got 'ipc:"),
            ("TCP://127.0.0.1:7411", r"must look like tcp://HOST:PORT, got 'TCP:"),
            ("tcp://127.0.0.1", r"must look like tcp://HOST:PORT, got 'tcp://127.0.0.1'"),
            ("tcp://:7411", r"must look like tcp://HOST:PORT, got 'tcp://:7411'"),
            ("tcp://", r"must look like tcp://HOST:PORT, got 'tcp://'"),
            ("tcp://h:", rf"port of an endpoint must be between 1 and {HIGHEST} .*, got ''"),
            ("tcp://h:0", rf"port of an endpoint must be between 1 and {HIGHEST} .*, got '0'"),
            ("tcp://h:-1", r"port of an endpoint .*, got '-1'"),
            ("tcp://h:+7", r"port of an endpoint .*, got '\+7'"),
            ("tcp://h: 7", r"port of an endpoint .*, got ' 7'"),
            ("tcp://h:7_4", r"port of an endpoint .*, got '7_4'"),
            ("tcp://h:7.5", r"port of an endpoint .*, got '7.5'"),
            ("tcp://h:http", r"port of an endpoint .*, got 'http'"),
            ("tcp://h:*", r"port of an endpoint .*, got '\*'"),
            ("tcp://h:\u0667", r"port of an endpoint .*, got '\u0667'"),  # a digit, but not an ASCII one
            ("tcp://h:7411/", r"port of an endpoint .*, got '7411/'"),
            (
                f"tcp://h:{HIGHEST + 1}",
                rf"port of an endpoint must be between 1 and {HIGHEST} \(a node also uses the ports above it\)",
            ),
            ("tcp://h:65536", r"port of an endpoint .*, got '65536'"),
            ("tcp://h:" + "9" * 5000, r"port of an endpoint .*, got '9{80}…'"),
            ("tcp://*:7411", r"host of an endpoint must be a name or an address, got '\*'"),
            ("tcp://two words:7411", r"host of an endpoint .*, got 'two words'"),
            ("tcp://a;b:7411", r"host of an endpoint .*, got 'a;b'"),
            ("tcp://-h:7411", r"host of an endpoint .*, got '-h'"),
            ("tcp://h/x:7411", r"host of an endpoint .*, got 'h/x'"),
            ("tcp://hôte:7411", r"host of an endpoint .*, got 'hôte'"),
            ("tcp://user@h:7411", r"host of an endpoint .*, got 'user@h'"),
            ("tcp://" + "h" * 5000 + "!:7411", r"host of an endpoint .*, got 'h{80}…'"),
        ]
    ),
)
def test_an_invalid_endpoint_is_refused_with_the_reason(endpoint: str, reason: str) -> None:
    with pytest.raises(BadRequest, match=reason):
        parse(endpoint)


@pytest.mark.parametrize(
    ("text", "endpoint"),
    [
        ("h1:7421", "tcp://h1:7421"),
        (" h1 ", "tcp://h1:7411"),
        ("cafe", "tcp://cafe:7411"),
        ("10.0.0.1", "tcp://10.0.0.1:7411"),
        ("tcp://h1", "tcp://h1:7411"),
        ("TCP://h1:7421", "tcp://h1:7421"),
        ("tcp://h1:7421/", "tcp://h1:7421"),
        ("h1:7421 /", "tcp://h1:7421"),
        ("[::1]:7421", "tcp://[::1]:7421"),
        ("[fe80::1%eth0]/", "tcp://[fe80::1%eth0]:7411"),
    ],
)
def test_the_usual_spellings_are_normalized_but_never_replicated(text: str, endpoint: str) -> None:
    assert normalize(text) == endpoint
    assert parse_list(f"{text},{text}") == [endpoint, endpoint]
    assert parse_cluster(f"1={text}") == {1: endpoint}
    assert not is_valid(text)


@pytest.mark.parametrize("endpoint", ["tcp://H1:7411", "tcp://h1:07411", "tcp://::1:7411"])
def test_an_endpoint_that_an_earlier_release_may_have_stored_is_unchanged(endpoint: str) -> None:
    assert normalize(endpoint) == endpoint


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("7411", "must look like"),
        (":7411", "must look like"),
        ("http://h1:7411", "must look like"),
        ("tcp://", "must look like"),
        ("::1", "must be in brackets"),
        ("fd00::1:7411", "must be in brackets"),
        ("tcp://fd00::a", "must be in brackets"),
        ("h1:", "port of an endpoint"),
        ("h1:7411/locks", "a namespace needs one URL"),
        ("h1 h2", "host of an endpoint"),
    ],
)
def test_an_ambiguous_or_invalid_spelling_is_refused(text: str, reason: str) -> None:
    with pytest.raises(BadRequest, match=reason):
        normalize(text)


def test_a_list_of_endpoints_may_have_spaces_and_extra_commas() -> None:
    assert parse_list(" tcp://h1:7411 , tcp://h2:7411,,") == ["tcp://h1:7411", "tcp://h2:7411"]


@pytest.mark.parametrize(
    ("endpoints", "reason"),
    [
        ("", "specify at least one endpoint, such as tcp://"),
        (" , ,", "specify at least one endpoint"),
        ("tcp://h1:7411,7421", "must look like tcp://HOST:PORT, HOST:PORT or HOST, got '7421'"),
        ("tcp://h1:7411 tcp://h2:7411", "host of an endpoint"),
        ("tcp://h1:7411;tcp://h2:7411", "host of an endpoint"),
    ],
)
def test_an_invalid_list_of_endpoints_is_refused_with_the_reason(endpoints: str, reason: str) -> None:
    with pytest.raises(BadRequest, match=reason):
        parse_list(endpoints)


def test_a_cluster_is_parsed_into_endpoints_by_node_number() -> None:
    members = parse_cluster("3=tcp://h3:7411, 1=tcp://h1:7411 ,2=tcp://h2:7411")
    assert list(members.items()) == [(1, "tcp://h1:7411"), (2, "tcp://h2:7411"), (3, "tcp://h3:7411")]


def test_the_largest_cluster_and_the_largest_node_number_are_accepted() -> None:
    text = ",".join(f"{number}=tcp://h{number}:7411" for number in range(1, limits.NODES_MAX))
    members = parse_cluster(f"{text},{INT_MAX}=tcp://h:7411")
    assert len(members) == limits.NODES_MAX
    assert max(members) == INT_MAX


@pytest.mark.parametrize(
    ("cluster", "reason"),
    [
        ("", "a member must look like 1=tcp://HOST:PORT, got ''"),
        ("tcp://h1:7411", "a member must look like 1=tcp://HOST:PORT, got 'tcp://h1:7411'"),
        ("1=tcp://h1:7411,", "a member must look like 1=tcp://HOST:PORT, got ''"),
        ("0=tcp://h1:7411", "a member must look like .*, got '0="),
        ("-1=tcp://h1:7411", "a member must look like .*, got '-1="),
        ("=tcp://h1:7411", "a member must look like .*, got '="),
        ("one=tcp://h1:7411", "a member must look like .*, got 'one="),
        ("1 =tcp://h1:7411", "a member must look like .*, got '1 ="),
        (f"{INT_MAX + 1}=tcp://h1:7411", "a member must look like .*, got '9223372036854775808="),
        ("9" * 5000 + "=tcp://h1:7411", "a member must look like .*, got '9{80}…'"),
        ("1=h1,2=tcp://h1:7411", "nodes 1 and 2 overlap"),
        ("1==tcp://h1:7411", "must look like tcp://HOST:PORT, .* got '=tcp:"),
        ("1=tcp://h1:99999", "port of an endpoint"),
        ("1=tcp://h1:7411,1=tcp://h2:7411", "node 1 is listed twice"),
        ("1=tcp://h1:7411,01=tcp://h2:7411", "node 1 is listed twice"),
        (
            ",".join(f"{number}=tcp://h{number}:7411" for number in range(1, limits.NODES_MAX + 2)),
            f"a cluster must have at most {limits.NODES_MAX} nodes, got {limits.NODES_MAX + 1}",
        ),
    ],
)
def test_an_invalid_cluster_is_refused_with_the_reason(cluster: str, reason: str) -> None:
    with pytest.raises(BadRequest, match=reason):
        parse_cluster(cluster)


@pytest.mark.parametrize("distance", range(limits.PORTS_PER_NODE))
def test_nodes_on_one_host_with_overlapping_ports_are_refused_by_their_numbers(distance: int) -> None:
    with pytest.raises(BadRequest, match=r"nodes 2 and 7 overlap"):
        parse_cluster(f"2=tcp://h:7411,7=tcp://h:{7411 + distance},3=tcp://h:7600")


def test_nodes_may_have_adjacent_ports_on_one_host_and_the_same_ports_on_two_hosts() -> None:
    assert len(parse_cluster("1=tcp://h:7411,2=tcp://h:7416,3=tcp://h:7406")) == 3
    assert len(parse_cluster("1=tcp://h1:7411,2=tcp://h2:7411,3=tcp://h3:7413")) == 3


def test_the_port_of_each_role_is_the_base_port_plus_its_number() -> None:
    ports = {role: for_role("tcp://[::1]:7411", role) for role in list(Role)[: limits.PORTS_PER_NODE]}
    assert ports == {
        Role.GATEWAY: "tcp://[::1]:7411",
        Role.PROPOSER: "tcp://[::1]:7412",
        Role.ACCEPTOR: "tcp://[::1]:7413",
        Role.LEARNER: "tcp://[::1]:7414",
        Role.FEED: "tcp://[::1]:7415",
    }
