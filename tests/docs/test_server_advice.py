"""The examples for servers have the settings without which they fail in a way that no quick trial shows."""

import sys
from unittest.mock import Mock

from .manual import example, page_with


def test_the_celery_task_that_must_not_overlap_is_redelivered_if_its_worker_is_killed(monkeypatch):
    celery = Mock()
    monkeypatch.setitem(sys.modules, "celery", celery)
    monkeypatch.setitem(sys.modules, "shop", Mock())
    exec(example("def refresh(store)", language="python").text, {})
    options = celery.shared_task.call_args.kwargs
    assert (options.get("acks_late"), options.get("reject_on_worker_lost")) == (True, True)


def test_uwsgi_is_started_with_the_master_that_its_decorators_need():
    assert "Start uWSGI with `--master" in page_with("from uwsgidecorators import").text
