"""Writes the blocking client from the asyncio one, so that both do the same: `make format` runs it.

    python tools/make_blocking.py           write the files
    python tools/make_blocking.py --check   change nothing, and fail if one of them is out of date

Each file of client/aio becomes the file of the same name in client/sync, except those that are written by hand in both.
`async` and `await` are dropped, and names and phrases replaced, in docstrings too. A line that ends in `# asyncio only`
is left out, with the block that it begins. An example that runs a coroutine becomes one that runs by itself.
"""

import ast
import io
import re
import subprocess
import sys
import textwrap
import tokenize
from collections.abc import Iterator
from keyword import iskeyword
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
AWAITED, BLOCKING = ROOT / "client" / "aio", ROOT / "client" / "sync"

BY_HAND = {
    "__init__.py",
    "connection.py",
    "engine.py",
    "task_id.py",
    "loop.py",
    "scope.py",
    "watch.py",
    "recipes/__init__.py",
    "recipes/stable_leadership.py",
    "recipes/workers.py",
}
"""What differs in more than words: how a thread waits, is interrupted, and follows what happens."""

NAMES = {
    "__aenter__": "__enter__",
    "__aexit__": "__exit__",
    "__aiter__": "__iter__",
    "__anext__": "__next__",
    "anext": "next",
    "asyncio": "threading",  # of which only `Event` is used
    "AsyncConnection": "BlockingConnection",
    "AsyncExitStack": "ExitStack",
    "enter_async_context": "enter_context",
    "StopAsyncIteration": "StopIteration",
}

PHRASES = {
    "lessor.aio.": "lessor.",
    "lessor.recipes.aio": "lessor.recipes",
    "awaited=True": "awaited=False",
    "an asyncio client": "a blocking client",
    "he asyncio client": "he blocking client",
    "an `async with`": "a `with`",
    "`async with`": "`with`",
    "by the event loop": "in a thread of its own",
    "tasks of an event loop": "threads of a process",
    "each task": "each thread",
    "its task": "its thread",
    "this task": "this thread",
    "task that": "thread that",
}

ASYNCIO_ONLY = "# asyncio only"
OF_A_TASK = re.compile(r"\bthe task that runs the (body|function)\b|^\s*In asyncio,", re.IGNORECASE)
"""A paragraph of a docstring that says this is left out: a thread cannot be cancelled, and runs no coroutines."""

EXAMPLES = {
    "waiting": """
        >>> other = threading.Thread(target=lambda: client.acquire("x").release())
        >>> with client.lock("x"):
        ...     other.start()
        ...     while not (line := client.waiting()):
        ...         _ = threading.Event().wait(0.01)
        ...     [(one.name, one.position) for one in line]
        [('x', 1)]
        >>> other.join()
        """,
    "Barrier": """
        >>> barrier = client.barrier("loaded", 2)
        >>> other = threading.Thread(target=barrier.wait)
        >>> other.start()
        >>> barrier.wait(timeout=30) in (0, 1)
        True
        >>> other.join()
        """,
    "DoubleBarrier": """
        >>> double = client.double_barrier("step 1", 2)
        >>> def work():
        ...     with double:
        ...         pass
        >>> other = threading.Thread(target=work)
        >>> other.start()
        >>> with double:
        ...     print("both work")
        both work
        >>> other.join()
        """,
}
"""Examples that need a second thread where the asyncio client needs a second task, by the name of what they show."""

EXAMPLE = re.compile(
    r"""^(?P<indent>\ *)>>>\ async\ def\ example\(\w+\):\n
        (?P<body>(?:\ *\.\.\.\ .*\n)+)
        \ *>>>\ run\(example\)\n
        (?P<output>(?:\ *[^\s>].*\n)*)""",
    re.VERBOSE | re.MULTILINE,
)


def blocking_source(source: str, origin: str) -> str:
    """Return the source of the blocking client for one file of the asyncio client."""
    source = without_asyncio_only(source)
    pieces, at, owner = [], 0, ""
    starts = line_starts(source)
    tokens = list(tokenize.generate_tokens(io.StringIO(source).readline))
    for before, token, after in zip([None, *tokens], tokens, tokens[1:], strict=False):
        if before is not None and before.string in ("def", "class"):
            owner = token.string
        alone = before is None or before.type in (tokenize.NEWLINE, tokenize.NL, tokenize.INDENT, tokenize.DEDENT)
        if token.type == tokenize.STRING and alone and after.type == tokenize.NEWLINE:
            begin, end = offset(starts, token.start), offset(starts, token.end)
            pieces += [source[at:begin], blocking_docstring(source[begin:end], owner)]
            at = end
    code = blocking_code("".join([*pieces, source[at:]]))
    tool = Path(__file__).relative_to(ROOT)
    return f"# Generated from {origin} by {tool}: edit that file, then run `make format`.\n{in_phrases(code)}"


def without_asyncio_only(source: str) -> str:
    """Leave out the lines that are marked, each with the block that it begins."""
    kept: list[str] = []
    inside = -1  # the indentation of a block that is left out
    for line in source.splitlines(keepends=True):
        indent = len(line) - len(line.lstrip())
        if inside >= 0 and (not line.strip() or indent > inside):
            continue
        inside = -1
        if line.rstrip().endswith(ASYNCIO_ONLY):
            inside = indent if line.split(ASYNCIO_ONLY)[0].rstrip().endswith(":") else -1
        else:
            kept.append(line)
    return "".join(kept)


def blocking_code(code: str) -> str:
    """Drop `async`, `await` and `Awaitable`, and replace the names."""
    starts = line_starts(code)
    tokens = list(tokenize.generate_tokens(io.StringIO(code).readline))
    edits: list[tuple[int, int, str]] = []

    def drop(index: int) -> None:
        edits.append((offset(starts, tokens[index].start), offset(starts, tokens[index + 1].start), ""))

    for index, token in enumerate(tokens):
        if token.type != tokenize.NAME:
            continue
        if token.string in ("async", "await"):
            drop(index)
            if token.string == "await" and is_group_of_one(tokens, index):
                edits.append((offset(starts, tokens[index - 1].start), offset(starts, tokens[index - 1].end), ""))
                close = closing(tokens, index - 1)
                edits.append((offset(starts, tokens[close].start), offset(starts, tokens[close].end), ""))
        elif token.string == "Awaitable" and tokens[index + 1].string == "[":
            close = closing(tokens, index + 1)
            edits.append((offset(starts, token.start), offset(starts, tokens[index + 1].end), ""))
            edits.append((offset(starts, tokens[close].start), offset(starts, tokens[close].end), ""))
        elif token.string in NAMES:
            edits.append((offset(starts, token.start), offset(starts, token.end), NAMES[token.string]))
    for begin, end, text in sorted(edits, reverse=True):
        code = code[:begin] + text + code[end:]
    return re.sub(r" *# noqa: ASYNC\d+.*", "", code)


def is_group_of_one(tokens: list[tokenize.TokenInfo], index: int) -> bool:
    """Return whether brackets hold only this `await` and what it waits for, so that nothing needs them without it."""
    before = tokens[index - 2].string
    if tokens[index - 1].string != "(" or before in (")", "]") or (before.isidentifier() and not iskeyword(before)):
        return False
    at, close = index + 1, closing(tokens, index - 1)
    while at < close:
        if tokens[at].string in ("(", "["):
            at = closing(tokens, at)
        elif tokens[at].string != "." and (tokens[at].type != tokenize.NAME or iskeyword(tokens[at].string)):
            return False
        at += 1
    return True


def closing(tokens: list[tokenize.TokenInfo], index: int) -> int:
    """Return where the bracket at this index is closed."""
    depth = 0
    for at in range(index, len(tokens)):
        depth += (tokens[at].string in ("(", "[", "{")) - (tokens[at].string in (")", "]", "}"))
        if not depth:
            return at
    raise ValueError(f"the bracket in line {tokens[index].start[0]} is not closed")


def blocking_docstring(text: str, owner: str) -> str:
    """Return a docstring for the blocking client: its own paragraphs, and examples that run by themselves."""
    paragraphs = [paragraph for paragraph in text.split("\n\n") if not OF_A_TASK.search(paragraph)]
    text = "\n\n".join(paragraphs)
    return EXAMPLE.sub(lambda found: blocking_example(found, owner), text)


def blocking_example(found: re.Match[str], owner: str) -> str:
    """Return an example as it is typed at a prompt, each statement followed by what it prints."""
    if owner in EXAMPLES:
        return textwrap.indent(textwrap.dedent(EXAMPLES[owner]).strip() + "\n", found["indent"])
    prompt = len(found["indent"]) + len("...     ")
    code = blocking_code("".join(line[prompt:] or "\n" for line in found["body"].splitlines(keepends=True)))
    output = [line.strip() for line in found["output"].splitlines()]
    lines: list[str] = []
    for statement in ast.parse(code).body:
        begin = min([statement.lineno, *[each.lineno for each in getattr(statement, "decorator_list", [])]])
        first, *others = code.splitlines()[begin - 1 : statement.end_lineno]
        prints = sum(isinstance(each, ast.Name) and each.id == "print" for each in ast.walk(statement))
        lines += [f">>> {first}", *[f"... {line}" for line in others], *output[:prints]]
        output = output[prints:]
    if output:
        raise ValueError(f"the example of {owner} must print each line of its output by a `print` of its own")
    return textwrap.indent("\n".join(lines) + "\n", found["indent"])


def in_phrases(text: str) -> str:
    """Replace the phrases that are about tasks."""
    for phrase, other in PHRASES.items():
        text = text.replace(phrase, other)
    return text


def line_starts(source: str) -> list[int]:
    """Return where each line begins."""
    starts = [0]
    for line in source.splitlines(keepends=True):
        starts.append(starts[-1] + len(line))
    return starts


def offset(starts: list[int], place: tuple[int, int]) -> int:
    """Return the position of a line and column."""
    return starts[place[0] - 1] + place[1]


def formatted(source: str, path: Path) -> str:
    """Drop imports that are not needed any more, and format the rest."""
    for command in (
        ["check", "--fix", "--select", "F401,I001"],
        ["format", "--config", "format.skip-magic-trailing-comma=true"],
    ):
        arguments = [sys.executable, "-m", "ruff", *command, "--quiet", "--stdin-filename", str(path), "-"]
        source = subprocess.run(arguments, input=source, capture_output=True, text=True, check=True, cwd=ROOT).stdout  # noqa: S603
    return source


def generated() -> Iterator[tuple[Path, str]]:
    """Give each file of the blocking client that has a source, and what it must hold."""
    for path in sorted(AWAITED.rglob("*.py")):
        name = path.relative_to(AWAITED)
        if name.as_posix() not in BY_HAND:
            source = blocking_source(path.read_text(encoding="utf-8"), path.relative_to(ROOT).as_posix())
            yield BLOCKING / name, formatted(source, BLOCKING / name)


def main(arguments: list[str]) -> int:
    """Write the files, or only compare them."""
    stale = [(path, text) for path, text in generated() if not path.exists() or path.read_text("utf-8") != text]
    for path, text in stale:
        if "--check" in arguments:
            print(f"{path.relative_to(ROOT)} is out of date; run `make format`")
        else:
            path.write_text(text, encoding="utf-8")
    return int("--check" in arguments and bool(stale))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
