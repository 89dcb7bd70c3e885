"""One call of a function under `once`: its name, its mark, and what it returns if it is a duplicate."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from ....core import limits
from ....core.text import format_name
from ....core.wire.commands import FOREVER, ReadResult
from ....core.wire.results import StoredResult
from ...clock import now_ms
from ...errors import FingerprintDiffers
from ...logs import lock_log, log
from ...resources import Name, to_exact_resource
from ...warnings import warn_caller
from ..acquire_options import AcquireOptions
from ..decorators.functions import prepare_decorator
from ..decorators.name_function import NameFunction
from ..recipes import SKIPPED
from .completion import Completion
from .fingerprints import hash_fingerprint
from .origins import get_origin
from .stored_results import decode_result, encode_result, find_other_origin


class OnceFunction[L]:
    """A decorated function with the arguments of `once`. It can be pickled along with its wrapper."""

    def __init__(
        self,
        function: Callable[..., Any],
        compute_name: Callable[..., Name] | None,
        options: AcquireOptions[L],
        fingerprint: Callable[..., object] | None,
        *,
        replay: bool,
        allow_async: bool,
    ) -> None:
        name = [options.resources[0].path] if compute_name is None else compute_name
        self.name_of = prepare_decorator(function, name, allow_async=allow_async, skips_repeats=True)
        self.fingerprint_of = None if fingerprint is None else NameFunction(fingerprint, function, role="fingerprint")
        self.origin = get_origin(function) if replay or fingerprint is not None else ""
        self.function, self.options, self.replay = function, options, replay


class OnceCall[L]:
    """The decisions of one call. `once` in each API does the waiting between them."""

    def __init__(self, once: OnceFunction[L], args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        self._once, self.options = once, once.options
        if once.name_of is not None:
            self.options = replace(self.options, resources=(to_exact_resource(once.name_of(args, kwargs)),))
        self.path, self._deadline_ms = self.options.resources[0].path, now_ms() + self.options.wait_ms
        fingerprint = b"" if once.fingerprint_of is None else hash_fingerprint(once.fingerprint_of(args, kwargs))
        encode = partial(encode_result, origin=once.origin) if once.replay else None
        self.completion = Completion(self.options.keep_ms, fingerprint, encode)

    def warn_about_result(self) -> None:
        """Warn if a success has left no result. The name is only logged, since Python remembers each warning."""
        if self._once.replay and (problem := self.completion.result_problem):
            with suppress(RuntimeWarning):  # the work is done, so the caller gets its value even if warnings are errors
                warn_caller(
                    f"the result of {getattr(self._once.function, '__qualname__', 'a function')} is not stored, so its "
                    f"duplicates will raise ResultNotStored: {problem}"
                )

    def make_query(self, namespace: str) -> ReadResult | None:
        """Return the request with which a duplicate reads the mark, or None if it needs nothing from it."""
        replay, fingerprint = self._once.replay, self.completion.ending.fingerprint
        size = limits.SMALL_RESULT_BYTES if replay else 0
        return ReadResult(namespace, self.path, fingerprint, size) if replay or fingerprint else None

    def skip(self, stored: StoredResult | None) -> Any:
        """Return the result of a duplicate, given the response to its query."""
        name, origin = format_name(self.path), self._once.origin
        if stored is not None and not stored.matches:
            raise FingerprintDiffers(
                f"{name} was already used by a call with another fingerprint, so this call has not run; "
                "give different work a different name"
            )
        lock_log.info("skipped %s: it is marked as done", name)
        if stored is not None and (other := find_other_origin(stored.data, origin)):
            problem = f"{origin!r} has not run, and returns the result of {other!r}"
            log.warning("%s, which has already used %s", problem, name)
            warn_caller(
                f"{problem}, because both give the same name to once; unless the function was renamed, give each kind "
                "of work its own name, such as ('charge', key) and ('refund', key)"
            )
        return decode_result(stored.data, self.path) if stored is not None and self._once.replay else SKIPPED

    def prepare_repeat(self) -> None:
        """Leave the next claim only the rest of the timeout."""
        if self.options.wait_ms != FOREVER:
            self.options = replace(self.options, wait_ms=max(0, self._deadline_ms - now_ms()))
