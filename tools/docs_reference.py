"""Generates the pages of the API and CLI references, for docs_site.py."""

import html
import importlib
import inspect
import os
import re
from argparse import ArgumentParser
from collections.abc import Iterable
from unittest import mock

import lessor
from lessor.cli.app import build_parser
from lessor.cli.command_tree import build_command_tree
from lessor.cli.parser import HELP_FOOTER

RECOMMENDED = (
    "lessor.lock",
    "lessor.aio.lock",
    "lessor.try_lock",
    "lessor.aio.try_lock",
    "lessor.adapters.django.locked_transaction",
    "lessor.adapters.sqlalchemy.lock_transaction",
    "lessor.singleton",
    "lessor.aio.singleton",
    "lessor.semaphore",
    "lessor.aio.semaphore",
    "lessor.units",
    "lessor.rate_limit",
    "lessor.aio.rate_limit",
    "lessor.once",
    "lessor.aio.once",
    "lessor.lock_any",
    "lessor.aio.lock_any",
    "lessor.spread",
    "lessor.aio.spread",
    "lessor.configure",
    "lessor.start_watching",
    "lessor.default_client",
    "lessor.aio.default_client",
)

CLIENT_TOPICS = {
    "administration": re.compile(r"namespace|_semaphore|semaphores|key|pin(?!g)|break_lease|sessions|purge"),
    "registers and queries": re.compile(r"register|transact|about|describe|leases|events|revision|validate|wait|watch"),
}
"""The client's methods that have their own pages. Each goes to the first topic that matches its name."""

ALIASES = (
    "lessor.client.resources.ResourceSpec",
    "lessor.client.resources.Name",
    "lessor.client.durations.Duration",
    "lessor.client.sync.lease.OnLost",
    "lessor.client.aio.lease.OnLost",
    "lessor.client.sync.spread.Shards",
    "lessor.client.aio.spread.Shards",
    "lessor.client.shared.notify.LossAction",
    "lessor.client.shared.settings.credentials.KeyFile",
)
"""The type aliases in public signatures. They need an entry, so that the signatures can link to it."""

MODULES = {
    "lessor.recipes": "Recipes",
    "lessor.fencing": "Fencing",
    "lessor.adapters.django": "Django",
    "lessor.adapters.sqlalchemy": "SQLAlchemy",
    "lessor.adapters.celery": "Celery",
    "lessor.store": "Stores",
    "lessor.testing": "Testing",
}


def api_pages() -> dict[str, str]:
    """Return the Markdown of each page. Every public name appears once, on the first page that lists it."""
    errors = [name for name in public_names("lessor") if is_error(name)]
    topics = {
        "Recommended calls": list(RECOMMENDED),
        **client_topics("lessor", ""),
        "Embedded nodes": ["lessor.embedded", "lessor.Embedded"],
        "Errors": errors,
        "Transactions and events": [f"lessor.{name}" for name in ("Transaction", "Watch", "Event", "Events", "Missed")],
        "Values and results": public_names("lessor"),
        "Argument types": list(ALIASES),
        **client_topics("lessor.aio", "asyncio "),
        "asyncio values": public_names("lessor.aio"),
        **{title: public_names(module) for module, title in MODULES.items()},
    }
    pages: dict[str, str] = {}
    listed: set[str] = set()
    for title, names in topics.items():
        slug = re.sub(r"\W+", "-", title.lower())
        pages[f"reference/api/{slug}.md"] = f"# {title}\n\n" + "\n".join(
            directive(name) for name in names if name not in listed
        )
        listed.update(names)
    return pages


def public_names(module: str) -> list[str]:
    """Return the module's name, followed by the full names of its members other than submodules."""
    members = sorted({*importlib.import_module(module).__all__} - {"aio", "recipes"})
    return [module, *(f"{module}.{member}" for member in members)]


def is_error(name: str) -> bool:
    value = getattr(lessor, name.removeprefix("lessor."), None)
    return inspect.isclass(value) and issubclass(value, Exception)


def client_topics(module: str, prefix: str) -> dict[str, list[str]]:
    """Divide the blocking or the asyncio client among several pages."""
    main = f"{prefix}client" if prefix else "Client"
    topics = {main: [module, f"{module}.connect", f"{module}.Client"]}
    topics |= {f"{main}: {topic}": [] for topic in reversed(CLIENT_TOPICS)}
    for method in dir(importlib.import_module(module).Client):
        if not method.startswith("_"):
            title = next((f"{main}: {topic}" for topic, names in CLIENT_TOPICS.items() if names.search(method)), main)
            topics[title].append(f"{module}.Client.{method}")
    return topics | {f"{prefix}Lease and Lock": [f"{module}.Lease", f"{module}.Lock"]}


def directive(name: str) -> str:
    """Return the mkdocstrings directive for a name. The members of modules and clients are listed separately."""
    if name in ("lessor", "lessor.aio", *MODULES):
        return f"::: {name}\n    options: {{members: false, show_root_full_path: true}}\n"
    if name in RECOMMENDED:
        return f"::: {name}\n    options: {{show_root_full_path: true, toc_label: {name.removeprefix('lessor.')}}}\n"
    if name.endswith(".Client"):
        return f"::: {name}\n    options: {{members: false, inherited_members: false}}\n"
    return f"::: {name}\n"


def command_pages() -> dict[str, str]:
    """Return the Markdown of one page for each command, which includes its subcommands."""
    pages: dict[str, str] = {}
    for command in build_command_tree(build_parser()).walk():
        if command.full_name:
            name = f"reference/cli/{command.full_name.split()[0]}.md"
            level = "##" if name in pages else "#"
            pages[name] = pages.get(name, "") + f"{level} lessor {command.full_name}\n\n{render_help(command.parser)}\n"
    return dict(sorted(pages.items()))


def root_help() -> str:
    """Return the overview of `lessor --help` with a link to each command, followed by the exit codes."""
    parser = build_parser()
    _, _, *groups, _ = parser.help_by_flag["--help"]().split("\n\n")
    lines = ["\n## Commands\n"]
    for group in groups:
        title, *rows = group.splitlines()
        lines.append(f"### {title.rstrip(':').capitalize()}\n")
        for row in rows:
            names, meaning = re.split(r"\s{2,}", row.strip(), maxsplit=1)
            lines.append("- " + re.sub(r"\w+", r"[`\g<0>`](cli/\g<0>.md)", names) + f": {meaning}")
        lines.append("")
    exit_codes = render_paragraph(parser.format_help().partition("exit codes:\n")[2].partition("\n\n")[0])
    return "\n".join([*lines, "## Exit codes\n", exit_codes])


def render_help(parser: ArgumentParser) -> str:
    """Turn a help text into paragraphs and definition lists, which wrap at any width."""
    with mock.patch.dict(os.environ, COLUMNS="10000", NO_COLOR="1"):
        usage, *paragraphs = parser.format_help().replace(HELP_FOOTER.strip(), "").strip().split("\n\n")
    return "\n\n".join([f'<p class="usage">{html.escape(usage)}</p>', *map(render_paragraph, paragraphs)]) + "\n"


def render_paragraph(paragraph: str) -> str:
    prose, *items = re.split(r"^ {2,4}(?=\S)", paragraph, flags=re.MULTILINE)
    parts = [f"<p>{render_text(prose)}</p>"] if prose.strip() else []
    if items:
        parts.append(f'<dl class="help">{"".join(render_items(items))}</dl>')
    return "\n\n".join(parts)


def render_items(items: list[str]) -> Iterable[str]:
    for item in items:
        term, *meaning = re.split(r"\s{2,}", item.strip(), maxsplit=1)
        yield f"<dt>{html.escape(term)}</dt>" + "".join(f"<dd>{render_text(text)}</dd>" for text in meaning)


def render_text(text: str) -> str:
    return re.sub(r"`([^`]+)`", r"<code>\1</code>", html.escape(" ".join(text.split())))
