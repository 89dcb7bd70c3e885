"""Every recipe of the cookbook keeps its promise through crashes, errors, a full quota, an outage and a restore."""

from dataclasses import replace
from pathlib import Path

import pytest

from ..docs.manual import PAGES, example
from ..frameworks.recipe import COOKBOOK
from ..support.children import read_program
from ..support.tiers import mostly_deep
from ..support.waiting import until
from .harness import MINUTE_S, POLL_S, REQUEST_WAIT_S, Recipe, Site, go_through_failures, running
from .promises import (
    BrokenPromise,
    carries_on_after,
    debounced,
    limited,
    never_overlaps,
    once_per_key,
    once_per_period,
    one_job_per_key,
    rate_limited,
    serves_only_after_migrating,
    succeeds_once,
    uses_only,
)

CELERY = "docs/integrations/celery.md"
POOLS = "docs/guides/pools.md"
RATE_LIMITS = "docs/guides/rate-limits.md"
SCHEDULED = [never_overlaps, once_per_period(MINUTE_S)]
ONCE = [never_overlaps, once_per_key]

WEBHOOK = example("print(handle(1), handle(1), handle(2))")
WEBHOOKS_PY = "import shop\n" + WEBHOOK.text.partition('return "handled"')[0] + "shop.handle_event(event_id)\n"
"""The guide's handler, with work that the harness can observe."""

AREAS = {
    "jobs": [
        Recipe("A Celery task that must not overlap", "celery", [never_overlaps], threads=2, page=CELERY),
        Recipe(
            "A task that is never queued twice",
            "unique",
            [one_job_per_key],
            page=CELERY,
            files={"exports.py": read_program(__file__, "exports.py")},  # the recipe that `Unique` has replaced
        ),
        Recipe(
            "A debounce that never misses the last event", "debounce", [never_overlaps, debounced], 1.0, page=CELERY
        ),
        Recipe("A scheduler in every gunicorn worker", "scheduler", SCHEDULED, MINUTE_S),
        Recipe("Cron on several hosts", "cron", SCHEDULED, MINUTE_S),
        Recipe("One background loop among the workers", "loop", [never_overlaps]),
        Recipe("A single instance of a script", "script", [never_overlaps], MINUTE_S),
        Recipe(
            "Migrations when containers start", "container", [never_overlaps, serves_only_after_migrating], MINUTE_S
        ),
    ],
    "requests": [
        Recipe("A double submit in Django", "django", ONCE),
        Recipe("A double submit in Flask", "flask", ONCE),
        Recipe("Handling an event once", "webhook", ONCE, page=WEBHOOK.page, files={"webhooks.py": WEBHOOKS_PY}),
        Recipe("An OAuth token refreshed once", "oauth", ONCE),
        Recipe("A cache stampede", "stampede", [*ONCE, carries_on_after(REQUEST_WAIT_S)]),
    ],
    "resources": [
        Recipe("One download for all workers", "download", ONCE),
        Recipe("A folder whose files are each processed once", "folder", [never_overlaps, succeeds_once]),
        Recipe("Semaphores", "semaphore", [limited(before=4, after=2)], threads=2, page=POOLS),
        Recipe("Waiting for a permit", "rate", [rate_limited(10, MINUTE_S)], threads=2, page=RATE_LIMITS),
        Recipe("One of a pool", "gpu", [never_overlaps, uses_only("cuda:0", "cuda:1")], page=POOLS),
        Recipe("A resource shared by parallel tests", "tests", [never_overlaps], 1.0),
        Recipe("One setup for all test workers", "setup", ONCE, 1.0),
    ],
}
RECIPES = {recipe.driver: recipe for area in AREAS.values() for recipe in area}

MISTAKES = [
    replace(RECIPES["flask"], edit=('with lessor.lock(("cart", cart_id), timeout=2):', "if True:")),
    replace(RECIPES["scheduler"], edit=('every="1m"', "timeout=40")),
    replace(RECIPES["oauth"], edit=("token = shop.load_token(account)  # another", "# another")),
    replace(RECIPES["webhook"], edit=('keep="3d"', "keep=0.1")),
    replace(RECIPES["stampede"], edit=("timeout=10", "timeout=0")),
]
"""No lock, no period, no second check, a mark that expires too soon, and no wait."""


def test_the_table_has_every_recipe() -> None:
    title, *headings = PAGES[COOKBOOK].headings
    listed = {area: [recipe.heading for recipe in AREAS[area] if recipe.page == COOKBOOK] for area in AREAS}
    assert headings == [heading for area in AREAS for heading in (area.title(), *listed[area])]
    assert {block.heading for block in PAGES[COOKBOOK].examples} == {title}.union(*listed.values())
    assert [recipe.heading for recipe in RECIPES.values() if recipe.heading not in PAGES[recipe.page].headings] == []


@pytest.mark.parametrize("area", mostly_deep(AREAS, keep=["requests"]))
@pytest.mark.deep
def test_recipes_keep_their_promises(area: str, tmp_path: Path) -> None:
    go_through_failures(AREAS[area], tmp_path)


def test_one_recipe_keeps_its_promise_among_three_workers(tmp_path: Path) -> None:
    """The failures take too long for `make test`, so this leaves them to the slow test above."""
    with running([RECIPES["flask"]], tmp_path) as (_, [site]), site.explained():
        until(lambda: site.works(since=0), "the recipe works", interval=POLL_S)
        site.check()


def expect_broken_promises(recipes: list[Recipe], folder: Path) -> None:
    def is_broken(site: Site) -> bool:
        try:
            site.check()
        except BrokenPromise:
            return True
        return False

    with running(recipes, folder) as (_, sites):
        for site in sites:
            with site.explained():
                until(lambda site=site: is_broken(site), "the promise is broken", interval=POLL_S)
            site.close()


@pytest.mark.deep
def test_the_harness_notices_mistakes(tmp_path: Path) -> None:
    expect_broken_promises(MISTAKES, tmp_path)


@pytest.mark.deep
@pytest.mark.parametrize("area", AREAS)
def test_no_promise_is_kept_without_a_shared_lock(area: str, tmp_path: Path) -> None:
    expect_broken_promises([replace(recipe, shared=False) for recipe in AREAS[area]], tmp_path)
