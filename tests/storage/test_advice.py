"""A backup of a stopped node reports a storage error without the advice that is meant for a starting node."""

import pickle
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from lessor.core.errors import LessorError
from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.failures import StorageFailed, corruption_error, data_loss_error, describe_problem
from lessor.storage.stopped_node import UnusableNode, read_stopped_node


@pytest.mark.parametrize(
    ("error", "problem"),
    [
        (corruption_error("St. Ives", 1, "a. b"), "St. Ives is corrupt: a. b"),
        (data_loss_error("St. Ives", 1, "is empty"), "St. Ives is empty: it was lost or replaced with a copy"),
    ],
)
def test_the_problem_is_the_message_without_its_advice(error: LessorError, problem: str) -> None:
    assert str(error).startswith(f"{problem}. ")
    assert "lessor member replace 1" in str(error)
    assert describe_problem(error) == problem
    assert describe_problem(type(error)(*error.args)) == problem, "a failed database repeats its error like this"


def test_a_message_without_advice_is_kept_whole() -> None:
    assert describe_problem(StorageFailed("cannot read St. Ives")) == "cannot read St. Ives"


def test_a_pickled_error_names_no_class_that_an_earlier_release_lacks() -> None:
    error = corruption_error("leases.db", 1, "it is empty")
    data = pickle.dumps(error)
    assert b"lessor.storage" not in data
    assert str(pickle.loads(data)) == str(error)


def test_a_full_stop_in_a_path_does_not_cut_the_error_short(tmp_path: Path) -> None:
    data, scratch = tmp_path / "data", tmp_path / "St. Ives"
    scratch.mkdir()
    DataDirectory(data, Identity("test", 1, (1,))).close()
    with closing(sqlite3.connect(data / "leases.db")) as database:
        database.execute("CREATE TABLE notes (text)")
    with pytest.raises(UnusableNode) as caught:
        read_stopped_node(data, scratch)
    assert str(caught.value).startswith(f"{data / 'leases.db'} has tables that lessor did not create: ")
    assert "added by hand" not in str(caught.value)
