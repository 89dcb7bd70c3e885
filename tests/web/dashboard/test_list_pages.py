"""The lists of leases, sessions, semaphores and namespaces, and their search."""

import json
from urllib.parse import urlencode

import pytest

import lessor

from ..browser import Page, navigate
from ..conftest import WebClient, run_app
from .conftest import Connect, Visit, wait_for_column, wait_for_query


@pytest.mark.deep
def test_a_held_lock_is_found_in_any_spelling_and_never_called_free(page: Page, visit: Visit, connect: Connect) -> None:
    connect("migrator").acquire(lessor.write("users", "42"))
    connect("reporter", "staging").acquire("report")
    visit("leases?search=/users/42")
    wait_for_column(page, ["/users/42"])
    for text, name in [("staging: report", "staging: report"), ("'users/42'", "/users/42")]:
        navigate(page, f"leases?{urlencode({'search': text})}")
        wait_for_column(page, [name])
    navigate(page, "leases?search=staging:+report")
    page.wait_for("#history-link", "staging: report or the plain name staging: report in the namespace staging")
    navigate(page, "leases?search=invoice:+17")
    page.wait_for("#history-link", "invoice: 17")
    assert page.texts("#history-link a") == ["invoice: 17"], "there is no such namespace"
    navigate(page, "leases?search='users/42'")
    page.wait_for("#history-link", "the path /users/42 or the plain name 'users/42'")
    page.click("#history-link a:last-of-type")
    page.wait_for("#availability", "There is no record of this name.", "the path /users/42, held")
    navigate(page, "lock?namespace=stagign&path=Report")
    page.wait_for("#availability", "no record", "stagign has not been created", "staging: report, held")


@pytest.mark.deep
def test_leases_are_paged_sorted_and_filtered_by_the_url(
    page: Page, visit: Visit, connect: Connect, web: WebClient
) -> None:
    client = connect("bulk", "paged")
    names = [f"paged: item-{index:02}" for index in range(53)]
    for index in range(53):
        client.acquire((lessor.write if index else lessor.read)(f"item-{index:02}"))
    cursor = json.loads(web.request("GET", "/api/leases?namespace=paged&limit=52")[2])["next"]
    visit(f"leases?namespace=paged&cursor={cursor}")
    wait_for_column(page, names[52:])
    first, previous, following = (f".pager a[href]:nth-child({position})" for position in (1, 2, 3))
    for link, start in [(previous, 2), (previous, 0), (following, 50), (first, 0)]:
        page.click(link)
        wait_for_column(page, names[start : start + 50])
    navigate(page, "leases?namespace=paged&sort=name")
    page.click("th[aria-sort=ascending] a")
    wait_for_column(page, names[:2:-1])
    page.select("[name=mode]", "read")
    wait_for_column(page, names[:1])
    wait_for_query(page, namespace="paged", sort="-name", mode="read")
    page.type("#list [name=holder]", "nobody")
    page.wait_for("#list", "No leases match these filters.")
    page.evaluate("history.back()")
    wait_for_column(page, names[:2:-1])


@pytest.mark.deep
def test_sessions_semaphores_namespaces_and_the_cluster_have_pages(page: Page, visit: Visit, connect: Connect) -> None:
    client = connect("encoder", "media")
    client.create_namespace("media", ttl_max=90)
    client.create_semaphore("gpus", 8)
    client.acquire(lessor.units("gpus", 6))
    visit("sessions?search=encoder")
    page.click("#list td a")
    page.wait_for("#session", "encoder", "Host", "media")
    page.wait_for("#list", "gpus", "6 units", "held")
    page.click("nav a[href=semaphores]")
    page.wait_for("#list", "gpus", "6 of 8")
    assert page.box(".gauge span")["width"] == pytest.approx(page.box(".gauge")["width"] * 6 / 8)
    page.click("nav a[href=namespaces]")
    page.wait_for("#list", "media", "maximum TTL 1 min 30 s")
    page.click("nav a[href=cluster]")
    page.wait_for("#nodes", "Node 1", "leader")
    page.wait_for("#doctor tbody", "good")
    visit("session?id=999999")
    page.wait_for("#session", "This session has ended")


@pytest.mark.deep
@pytest.mark.parametrize("kind", ["leases", "semaphores"])
def test_a_colon_in_a_search_is_part_of_the_name(page: Page, visit: Visit, connect: Connect, kind: str) -> None:
    client = connect("clerk")
    for name in ("invoice: 17", "order: 17", "invoice: 18"):
        client.acquire(lessor.units(name, limit=2))
    visit(f"{kind}?search=invoice:+17")
    wait_for_column(page, ["invoice: 17"])
    other = connect("clerk", "order")
    for name in ("17th", "19th"):
        other.acquire(lessor.units(name, limit=2))
    visit(f"{kind}?search=order:+19")
    wait_for_column(page, ["order: 19th"])
    navigate(page, f"{kind}?search=order:+17")  # although there is such a namespace
    wait_for_column(page, ["order: 17"])


@pytest.mark.deep
def test_links_keep_the_namespace(page: Page, visit: Visit, service: str, connect: Connect) -> None:
    client = connect("cashier", "store")
    client.acquire("drawer").release()
    client.acquire("safe")

    def follow_history_link() -> None:
        page.click("#history-link a")
        page.wait_for("#history", "granted", "cashier")

    visit("?namespace=store")
    page.click("nav a[href='work?namespace=store']")
    page.type("#search input", "drawer")
    page.press("Enter")
    follow_history_link()
    navigate(page, "leases?search=safe")
    wait_for_column(page, ["store: safe"])
    follow_history_link()
    with run_app(f"{service.replace('tcp:', 'lessor:')}/store") as web:
        page.open(f"http://{web.address}/leases?search=drawer")
        follow_history_link()
        page.open("about:blank")


@pytest.mark.deep
def test_updates_preserve_focus_typed_text_and_selection(page: Page, visit: Visit, connect: Connect) -> None:
    client = connect("typist")
    client.acquire("live-2")
    visit("leases?sort=name")
    page.type("#list [name=search]", "live-")
    wait_for_column(page, ["live-2"])
    page.focus("#list td a")
    page.evaluate("getSelection().selectAllChildren(document.activeElement)")
    client.acquire("live-1")
    wait_for_column(page, ["live-1", "live-2"])
    assert page.evaluate("[document.activeElement.innerText, String(getSelection())]") == ["live-2", "live-2"]
    assert page.evaluate("document.querySelector('#list [name=search]').value") == "live-"
