"""Names and holders are shown as they are spelled, and whatever is shown can be found."""

from urllib.parse import parse_qs, urlencode

import pytest

import lessor

from ...support.names import ESCAPED_NAME, SPELLINGS, UNICODE_NAME
from ..browser import Page, navigate
from .conftest import MARKUP, Connect, Enqueue, Visit, wait_for_column


@pytest.mark.deep
def test_invisible_characters_in_a_name_are_escaped(page: Page, visit: Visit, connect: Connect) -> None:
    connect("uploader").acquire(UNICODE_NAME)
    visit(f"leases?{urlencode({'search': UNICODE_NAME})}")
    page.wait_for("#list", ESCAPED_NAME)
    page.click("#list td a[href^=lock]")
    page.wait_for("#holders", "uploader")
    assert (page.text("#name"), page.evaluate("document.title")) == (ESCAPED_NAME, f"{ESCAPED_NAME} – lessor")


@pytest.mark.deep
def test_untrusted_text_stays_text_and_fits_in_a_narrow_window(page: Page, visit: Visit, connect: Connect) -> None:
    holder = "<b>bold</b>" + "w" * 100
    connect(holder).acquire(lessor.units(MARKUP, limit=2), data=MARKUP.encode())

    def check(selector: str, *texts: str) -> None:
        page.wait_for(selector, *texts)
        assert page.evaluate("document.querySelectorAll('main :is(script, img)').length") == 0
        assert page.evaluate("document.documentElement.scrollWidth <= document.documentElement.clientWidth")

    visit("?lanes=100", width=400)
    check("#oldest", MARKUP, holder)
    check(".timeline", MARKUP)
    page.type("#search input", "ONERROR")
    page.evaluate("document.querySelector('#search').requestSubmit()")
    check("#list", MARKUP, holder, "1 lease")
    page.click("#list a[href^=session]")
    check("#session", holder)
    for section, text in (("sessions", holder), ("semaphores", MARKUP)):
        page.click(f"nav a[href={section}]")
        check("#list", text)
    page.click("#list a[href*=script]")
    check("#holders", holder)
    assert (page.text("#name"), page.evaluate("document.title")) == (f"'{MARKUP}'", f"'{MARKUP}' – lessor")
    page.focus(".timeline")
    page.press("ArrowRight")
    check(".tooltip", holder, MARKUP)


@pytest.mark.deep
def test_two_spaces_are_two_spaces_wherever_they_are_shown(
    page: Page, visit: Visit, enqueue: Enqueue, connect: Connect
) -> None:
    collapsed = """[...document.querySelectorAll("body *:not(title)")].filter((element) =>
        [...element.childNodes].some((node) => node.nodeType === Node.TEXT_NODE && /a  b|c  d/.test(node.data))
        && getComputedStyle(element).whiteSpaceCollapse === "collapse").map((element) => element.outerHTML)"""
    connect("a  b", "gaps").acquire("c  d")
    enqueue(connect("next", "gaps"), "c  d")
    for view, card in [("", "#why"), ("leases", "#list"), ("sessions", "#list")]:
        visit(f"{view}?namespace=gaps")
        page.wait_for(card, "a  b")
        assert page.evaluate(collapsed) == []
    visit("lock?namespace=gaps&path=c++d")
    for card in ("#why", "#availability", "#holders", "#history", "#timeline"):
        page.wait_for(card, "a  b")
    page.click("#holders button")
    page.wait_for("dialog", "c  d", "a  b")
    assert page.evaluate(collapsed) == []


@pytest.mark.deep
def test_each_name_is_shown_apart_and_found_as_it_is_shown(page: Page, visit: Visit, connect: Connect) -> None:
    client = connect("speller", "spelling")
    visit("leases?namespace=spelling")
    page.wait_for("#list", "No leases")
    for path, shown, _ in SPELLINGS:
        with client.lock(path):
            navigate(page, f"leases?{urlencode({'namespace': 'spelling', 'search': shown})}")
            wait_for_column(page, [f"spelling: {shown}"])
            assert parse_qs(page.evaluate("document.querySelector('#list td a[href^=lock]').search"))["path"] == [*path]
            page.wait_for("#history-link", "For past leases")
            links = page.evaluate("[...document.querySelectorAll('#history-link a')].map((link) => link.search)")
            assert [*path] in [parse_qs(link)["path"] for link in links]
