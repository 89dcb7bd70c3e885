"""MkDocs hooks that turn the repository's Markdown into the documentation site (see mkdocs.yml).

They add the pages from the repository root, generate the API and CLI references, and adapt the links, which are written
to work in the repository.
"""

import posixpath
import re
from functools import cache
from pathlib import Path
from typing import Any

import docs_reference  # MkDocs puts the folder of a hook on the path
import griffe
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

import lessor

ROOT = Path(__file__).resolve().parents[1]
ROOT_PAGES = {
    "README.md": "overview.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
    "SECURITY.md": "security-policy.md",
}
"""The pages in the repository root, and their names on the site."""

ICON = "web/dashboard/static/icon.svg"

PUBLIC_NAME = re.compile(r"`(lessor(?:\.\w+)*)`")
CODE_OR_LINK = re.compile(
    r"^ *```.*?^ *```$|(?P<label>!?\[[^\]]*\])\((?P<path>[^):#\s]+)(?P<anchor>#[^)\s]*)?\)", re.DOTALL | re.MULTILINE
)
REFERENCE_LINK = re.compile(rf"\[{PUBLIC_NAME.pattern}\]\([\w./]*api\.md\)")
NAME_IN_DOCSTRING = re.compile(r"(?<![\[`])`((?:lessor(?=\.)|[A-Z]\w+)(?:\.\w+)*)`")
OUTPUT_FENCE = re.compile(r"^```output$", re.MULTILINE)
INLINE_CODE = re.compile(r"<code>[^<\n]*</code>")
OPTION = re.compile(r"(?<=[\s>])--?[A-Za-z][\w-]*")
DOCTEST = re.compile(r"^>>> .*(?:\n.+)*", re.MULTILINE)


class FenceDoctests(griffe.Extension):
    """Turns the doctests in docstrings into code blocks, which Markdown would otherwise render as quotations."""

    def on_instance(self, *, obj: griffe.Object, **_: object) -> None:
        if obj.docstring:
            obj.docstring.value = DOCTEST.sub(r"```pycon\n\g<0>\n```", obj.docstring.value)


class LinkNames(griffe.Extension):
    """Turns the public names in docstrings, such as `Client.acquire`, into links."""

    def on_instance(self, *, obj: griffe.Object, **_: object) -> None:
        if obj.docstring:
            prose, prompt, examples = obj.docstring.value.partition(">>> ")
            obj.docstring.value = NAME_IN_DOCSTRING.sub(lambda name: link_name(name, obj), prose) + prompt + examples


class BindMethods(griffe.Extension):
    """Describes a method that `as_method` has made of a function by a link to that function."""

    def on_attribute_instance(self, *, attr: griffe.Attribute, **_: object) -> None:
        if str(attr.value).startswith("as_method("):
            module = "lessor.aio" if "aio" in attr.path.split(".") else "lessor"
            link = f'<autoref identifier="{module}.{attr.name}">`{module}.{attr.name}`</autoref>'
            attr.docstring = griffe.Docstring(f"Call {link} with this client.", parent=attr)
            attr.value, attr.labels = None, set()


def link_name(match: re.Match[str], source: griffe.Object) -> str:
    """Link to a name, or from asyncio code to its asyncio version. A name that has no entry stays plain text."""
    name, head = match[1], match[1].partition(".")[0]
    if "aio" in source.path.split(".") and head in lessor.aio.__all__:
        name = f"lessor.aio.{name}"
    elif head in lessor.__all__:
        name = f"lessor.{name}"
    elif head != "lessor":
        return match[0]
    return f'<autoref identifier="{name}" optional>{match[0]}</autoref>'


@cache
def generated_pages() -> dict[str, dict[str, str]]:
    """Return the Markdown of each generated page, by the page that introduces it and then by its own name."""
    return {"reference/api.md": docs_reference.api_pages(), "reference/cli.md": docs_reference.command_pages()}


def on_config(config: MkDocsConfig) -> None:
    config.nav = extend_nav(config.nav)


def extend_nav(nav: Any) -> Any:
    """List the generated pages after the page that introduces them."""
    match nav:
        case [str(page)] if page in generated_pages():
            return [{"Overview": page}, *generated_pages()[page]]
        case list():
            return [extend_nav(item) for item in nav]
        case dict():
            return {title: extend_nav(item) for title, item in nav.items()}
    return nav


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the root pages, the icon and the generated pages."""
    for source, name in (ROOT_PAGES | {ICON: "icon.svg"}).items():
        files.append(File.generated(config, name, abs_src_path=str(ROOT / source)))
    for pages in generated_pages().values():
        for name, markdown in pages.items():
            files.append(File.generated(config, name, content=markdown))
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    name = page.file.src_uri
    if page.is_homepage:
        page.meta["hide"] = ["navigation", "toc"]
    if name == "reference/api.md":
        markdown = PUBLIC_NAME.sub(r"[`\1`][\1]", markdown)
    markdown = REFERENCE_LINK.sub(r"[`\1`][\1]", markdown)
    markdown = OUTPUT_FENCE.sub("```{.text .output .no-copy}", markdown)
    markdown = CODE_OR_LINK.sub(lambda match: adapt_link(match, name), markdown)
    return markdown + docs_reference.root_help() if name == "reference/cli.md" else markdown


def on_page_content(html: str, page: Page, **_: object) -> str:
    """Mark the options, so that the style sheet can keep them from wrapping after a dash."""
    html = INLINE_CODE.sub(lambda code: OPTION.sub(r'<span class="option">\g<0></span>', code[0]), html)
    return lay_out_home_page(html) if page.is_homepage else html


def lay_out_home_page(html: str) -> str:
    """Lay out the home page as an introduction, followed by one card for each section."""
    introduction, *sections = re.split(r"(?=<h2)", html)
    cards = "".join(f"<section>{section}</section>" for section in sections)
    return f'<div class="hero">{introduction}</div><div class="cards">{cards}</div>'


def adapt_link(match: re.Match[str], page: str) -> str:
    """Point a link at its target on the site. A link to a source file, which the site lacks, becomes plain text."""
    if not match["path"]:
        return match[0]
    folder = "" if page in ROOT_PAGES.values() else posixpath.dirname(f"docs/{page}")
    target = posixpath.normpath(posixpath.join(folder, match["path"]))
    if target not in ROOT_PAGES and not target.startswith("docs/") and (ROOT / target).exists():
        return match["label"][1:-1]
    on_site = ROOT_PAGES.get(target, target.removeprefix("docs/"))
    return f"{match['label']}({posixpath.relpath(on_site, posixpath.dirname(page) or '.')}{match['anchor'] or ''})"
