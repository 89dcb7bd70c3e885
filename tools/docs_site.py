"""MkDocs hooks that turn the repository's Markdown into the documentation site (see mkdocs.yml).

They add the pages from the repository root, generate the API and CLI references, and adapt the links, which are written
to work in the repository.
"""

import importlib
import os
import posixpath
import re
from pathlib import Path
from unittest import mock

import griffe
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

from lessor.cli.app import build_parser
from lessor.cli.command_tree import build_command_tree
from lessor.cli.parser import HELP_FOOTER

ROOT = Path(__file__).resolve().parents[1]
ROOT_PAGES = {
    "README.md": "overview.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
    "SECURITY.md": "security-policy.md",
}
"""The pages in the repository root, and their names on the site."""

API_PAGE = re.compile(r"api/(lessor[\w.]*)\.md")
MAIN_NAMES = ("connect", "Client", "Lock", "Lease", "embedded", "Embedded")
"""These come first on a module's page."""

CODE_OR_LINK = re.compile(
    r"^ *```.*?^ *```$|(?P<label>!?\[[^\]]*\])\((?P<path>[^):#\s]+)(?P<anchor>#[^)\s]*)?\)", re.DOTALL | re.MULTILINE
)
DOCTEST = re.compile(r"^>>> .*(?:\n.+)*", re.MULTILINE)


class FenceDoctests(griffe.Extension):
    """Turns the doctests in docstrings into code blocks, which Markdown would otherwise render as quotations."""

    def on_instance(self, *, obj: griffe.Object, **_: object) -> None:
        if obj.docstring:
            obj.docstring.value = DOCTEST.sub(r"```pycon\n\g<0>\n```", obj.docstring.value)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the root pages, and a reference page for each module that the navigation lists under api/."""
    for source, name in ROOT_PAGES.items():
        files.append(File.generated(config, name, abs_src_path=str(ROOT / source)))
    for module in API_PAGE.findall(str(config.nav)):
        files.append(File.generated(config, f"api/{module}.md", content=render_module(module)))
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    name = page.file.src_uri
    markdown = CODE_OR_LINK.sub(lambda match: adapt_link(match, name), markdown)
    return markdown + render_commands() if name == "cli.md" else markdown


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


def render_module(name: str) -> str:
    """Return the mkdocstrings directives for a module's public names."""
    module = importlib.import_module(name)
    public = {*module.__all__} - {"aio", "recipes"}  # submodules have their own pages
    if name == "lessor":
        public.add("Embedded")  # not in `__all__`, because importing it requires the server extra
    members = [member for member in MAIN_NAMES if member in public] + sorted(public - {*MAIN_NAMES})
    directives = [f"::: {name}\n    options: {{members: false, heading_level: 1}}\n"]
    return "\n".join(directives + [f"::: {name}.{member}\n" for member in members])


def render_commands() -> str:
    """Return the --help text of every command, each under its own heading."""
    sections = []
    with mock.patch.dict(os.environ, COLUMNS="100", NO_COLOR="1"):
        for command in build_command_tree(build_parser()).walk():
            level = "###" if " " in command.full_name else "##"
            text = command.parser.format_help().replace(HELP_FOOTER.strip(), "").strip()
            sections.append(f"\n{level} lessor {command.full_name}\n\n```text\n{text}\n```\n")
    return "".join(sections)
