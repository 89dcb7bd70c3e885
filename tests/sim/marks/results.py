"""A duplicate of `once` gets the result of the call that set the mark, and nobody else does (P15)."""

from collections.abc import Iterator

from lessor.core.wire.codec import encode
from lessor.core.wire.results import StoredResult

from ...support.model.mark_steps import Step
from ...support.model.result_rules import check_results
from ..history import Op
from .application import RESULT_PREFIX, choose_fingerprint, choose_result
from .checkers import StepChecker


class ReplayedResults(StepChecker):
    guarantee = "P15"
    rules = (check_results,)

    def check(self, step: Step) -> Iterator[str]:
        for event in step.events:
            op, mark = self.world.history.acquires.get(event.holder), step.after.marks.get(event.token)
            if event.kind == "marked" and mark and op and op.kind == "acquire":
                result = b"" if getattr(step.result, "refusals", ()) else op.result.ending.result
                if (mark.fingerprint, mark.result) != (op.result.ending.fingerprint, result):
                    yield f"{mark} does not have what its call left: {op}"
        shown = [*step.events, *([] if isinstance(step.result, StoredResult | None) else [step.result])]
        has_results = any(mark.result for mark in (step.before.marks | step.after.marks).values())
        if has_results and RESULT_PREFIX in b"".join(map(encode, shown)):
            yield f"a result is visible in {shown}"

    def call_ended(self, op: Op) -> None:
        if isinstance(op.result, StoredResult) and op.result.size:
            first = self.world.history.acquires.get(op.result.data.removeprefix(RESULT_PREFIX).decode().strip())
            if not (first and first.succeeded_us and (first.name, choose_result(first)) == (op.name, op.result.data)):
                raise self.fail(f"no successful call on this name had that result: {op}")
            if len({choose_fingerprint(op), choose_fingerprint(first)} - {b""}) > 1:
                raise self.fail(f"a call got the result of one with another fingerprint: {op}")
            self.world.mark("a result replayed")
