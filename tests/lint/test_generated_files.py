""".gitattributes marks exactly the generated files, because a review hides the diffs of those."""

import re
import runpy

from ..support.project import ROOT


def test_the_exceptions_are_the_handwritten_files_of_the_blocking_client() -> None:
    handwritten = runpy.run_path(str(ROOT / "tools" / "make_blocking.py"))["HANDWRITTEN"]
    attributes = (ROOT / ".gitattributes").read_text(encoding="utf-8")
    exceptions = set(re.findall(r"^client/sync/(\S+) -linguist-generated$", attributes, re.MULTILINE))
    folder = ROOT / "client" / "sync"
    names = {path.relative_to(folder).as_posix() for path in folder.rglob("*.py")}
    assert exceptions == {
        name for name in names if name in handwritten or not (folder.with_name("aio") / name).exists()
    }
