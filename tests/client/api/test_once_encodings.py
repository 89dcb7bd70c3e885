"""What `once` accepts as a result and as a fingerprint."""

import subprocess
import sys
from collections import OrderedDict
from datetime import date
from decimal import Decimal, localcontext
from functools import partial, reduce
from http import HTTPMethod, HTTPStatus
from types import SimpleNamespace
from uuid import UUID

import pytest

from lessor import BadRequest, ResultNotStored
from lessor.client.shared.marks.fingerprints import hash_fingerprint
from lessor.client.shared.marks.origins import get_origin
from lessor.client.shared.marks.stored_results import decode_result, encode_result, find_other_origin
from lessor.core.limits import DATA_BYTES_MAX, RESULT_BYTES_MAX

from ...support.tiers import mostly_deep

CYCLE = []
CYCLE.append(CYCLE)


def test_a_result_comes_back_unchanged():
    for value in (None, True, 1.0, -0.0, 10**30, "", "é\ud83d\ude00", b"j1", {"b": [], "a": {}}, "x" * 63_998):
        assert repr(decode_result(encode_result(value), ())) == repr(value)
    assert (encode_result({"é": [1]}), encode_result(b"1")) == ('j{"é":[1]}'.encode(), b"b1")  # stored by releases


def origin_of(module, name, file=None):
    return get_origin(SimpleNamespace(__module__=module, __qualname__=name, __globals__={"__file__": file}))


def test_a_result_names_its_function_in_the_same_way_in_every_process():
    stored = encode_result(b"\n", origin_of("shop", "charge"))
    assert (stored, decode_result(stored, ())) == (b"fshop:charge\nb\n", b"\n")  # stored by releases
    assert find_other_origin(stored, "shop:charge") is None
    for other in ("shop:refund", "mail:charge", "eu.shop:charge", "shop.eu:charge", origin_of("__main__", "charge")):
        assert find_other_origin(stored, other) == "shop:charge"
        assert find_other_origin(encode_result(1, other), "shop:charge") == other
    assert find_other_origin(encode_result(1), "shop:charge") is None
    assert get_origin(partial(origin_of, object())) == f"{__name__}:origin_of"
    assert get_origin(UUID(int=1)) == "uuid:UUID"  # an object is known by its class


@pytest.mark.parametrize("module", ["__main__", "__mp_main__"])
def test_a_script_is_known_by_its_file(module):
    stored = encode_result(1, origin_of(module, "main", "release-1/charge.py"))
    for same in (origin_of(module, "main", "release-2/charge.py"), "charge:main", "shop.charge:main"):
        assert find_other_origin(stored, same) is None
        assert find_other_origin(encode_result(1, same), "charge.py:main") is None
    for other in (origin_of(module, "main", "refund.py"), "recharge:main", "charge:other", "charge.shop:main"):
        assert find_other_origin(stored, other) == "charge.py:main"


PRINT_ORIGINS = """
import multiprocessing
from lessor.client.shared.marks.origins import get_origin

def main(): ...
class Job:
    def __call__(self): ...

print(get_origin(main), get_origin(Job()), flush=True)
if __name__ == "__main__":
    multiprocessing.get_context("spawn").Process(target=main).start()
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "module"),
    mostly_deep([("-m shop.charge", "shop.charge"), ("shop/charge.py", "charge.py"), ("shop/pay", "pay")]),
)
def test_a_main_module_has_one_name_in_a_program_and_in_its_children(tmp_path, command, module):
    (tmp_path / "shop").mkdir()
    for file in ("charge.py", "pay"):
        (tmp_path / "shop" / file).write_text(PRINT_ORIGINS)
    output = subprocess.check_output([sys.executable, *command.split()], cwd=tmp_path, text=True, timeout=120)
    assert output.splitlines() == [f"{module}:main {module}:Job"] * 2


@pytest.mark.parametrize("name", ["a\nj1", "\ud83d", "€" * 70_000], ids=["newline", "surrogate", "long"])
def test_no_name_of_a_function_costs_it_its_result(name):
    largest, origin = bytes(RESULT_BYTES_MAX), origin_of("shop", name)
    stored = encode_result(largest, origin)
    assert len(stored) <= DATA_BYTES_MAX
    assert (decode_result(stored, ()), find_other_origin(stored, origin)) == (largest, None)


def test_a_result_that_would_change_or_not_fit_is_refused():
    changed = [(1,), {1: 2}, [b""], float("nan"), [float("inf")], Decimal(1), {1}, bytearray()]
    subclasses = [OrderedDict(), HTTPStatus.OK, {HTTPMethod.GET: 1}]
    large = [bytes(RESULT_BYTES_MAX + 1), "é" * 32_000, CYCLE, reduce(lambda part, _: [part, part], range(90), 0)]
    for value in changed + subclasses + large:
        with pytest.raises(ValueError, match=r"JSON|larger|nested"):
            encode_result(value)


@pytest.mark.parametrize("data", [b"", b"?1", b"j{", b"j\xff", b"fshop:charge"])
def test_an_unreadable_result_still_says_that_the_work_is_done(data):
    with pytest.raises(ResultNotStored, match="is done"):
        decode_result(data, ("x",))


def test_exactly_the_equivalent_fingerprints_match():
    groups = [
        [200, 200.0, Decimal("200.00"), Decimal("2e2"), HTTPStatus.OK],
        [9.99, Decimal("9.990")],
        [0, -0.0],
        [{"a": 1, 2: None}, OrderedDict({2: None, "a": 1})],
        [["a", "b"], ("a", "b")],
        [{0, 8}, frozenset([8, 0])],
    ]
    others = [None, "None", True, 1, -1, 20, "1", b"1", ["b", "a"], ["ab"], [["a"], "b"], [], {}, 10**40, 10**40 + 1]
    groups += [[value] for value in (*others, UUID(int=1), UUID(int=2), date(2020, 1, 2), float("nan"), "\ud800")]
    with localcontext(prec=2):
        hashes = [set(map(hash_fingerprint, group)) for group in groups]
    assert sum(map(len, hashes)) == len(set().union(*hashes)) == len(groups)
    assert hash_fingerprint(groups).hex()[:16] == "62a660df7a9ef957"  # stored by releases


def test_a_fingerprint_that_could_hide_a_difference_is_refused():
    for value in (object(), {"a": [print]}, iter([]), type("MultiDict", (dict,), {})(), CYCLE):
        with pytest.raises(BadRequest):
            hash_fingerprint(value)
