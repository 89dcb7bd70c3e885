"""Stateless validation of operations.

Every `check_*` function raises `BadRequest` with a message that names the violated bound.
"""

import re
from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import Any, Final

from .. import limits
from ..errors import BadRequest
from ..text import hide_keys
from .access import ALL_NAMESPACES, UNCHANGED, Allow, Grant, ListKeys, Quota, Revoke, Right
from .causes import REPORTABLE
from .codec import INT_MAX, cache_recurring, encode
from .commands import (
    ANY_VERSION,
    FOREVER,
    KEEP,
    Acknowledge,
    AdjustPermit,
    Adopt,
    AlterNamespace,
    Amend,
    AttachSession,
    BindSession,
    Break,
    Cancel,
    Check,
    Claim,
    ClaimAny,
    ClaimPermits,
    ClaimRequest,
    ClaimWithKey,
    ClearMarks,
    CloseSession,
    Complete,
    CompleteLate,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    Describe,
    DescribeNamespace,
    DropNamespace,
    EndSession,
    EraseRegister,
    GetRegister,
    HeldBy,
    KeepAlive,
    ListBreakable,
    ListClaims,
    ListMarks,
    ListOverlapping,
    ListRecords,
    ListTombstones,
    NamespaceConfig,
    OpenSession,
    Operation,
    PathIsFree,
    Pin,
    Ping,
    PurgeRegisters,
    PutRegister,
    ReadClaims,
    ReadEvents,
    ReadRegisters,
    ReadResult,
    RegisterHasVersion,
    Release,
    Renew,
    RenewMany,
    ReportDeaths,
    ResizeSemaphore,
    Step,
    TokenHeld,
    Transact,
    Unblock,
    Unpin,
    UpdateSemaphore,
    Validate,
    Withdraw,
)
from .inspection import CLAIM_STATES, SORT_ORDERS, ListBlockers, ReadActivity, ReadTimeline, Scope, Search
from .names import has_control_character, is_printable
from .resources import ALL_FREE, WRITE, Mode, Resource, drop_covered
from .results import RECORD_KINDS

KEY_NAME_PATTERN: Final = re.compile(r"[0-9A-Za-z][0-9A-Za-z._@-]{0,63}")
"""Valid key names. They are also used as file names."""

LOCK_THE_PARENT: Final = (
    "lock their parent instead, which covers every path below it. Names without a parent need one in every program "
    "that locks them"
)
"""The advice for too many resources. The limit cannot rise, because released clients decode no more in a listing."""


def check_operation(operation: Operation) -> None:
    """Validate an operation's names, sizes, counts and durations. Its fields may contain arbitrary values."""
    match operation:
        case Claim():
            _check_claim(operation)
        case Release():
            _check_number("token", operation.token)
            if operation.loss:
                _check_choice("loss", operation.loss, REPORTABLE)
        case ClaimAny():
            _check_claim_any(operation)
        case ClaimPermits():
            _check_claim_permits(operation)
        case ClaimWithKey():
            _check_claim_with_key(operation)
        case Adopt() | Validate():
            _check_number("token", operation.token)
        case Renew():
            _check_number("token", operation.token)
            if operation.ttl_ms:
                _check_duration("ttl", operation.ttl_ms, limits.TTL_MS_MIN, limits.TTL_MS_MAX)
        case RenewMany(tokens, ttl_ms, session):
            _check_range("the number of tokens", len(tokens), 1, limits.LEASES_PER_RENEWAL_MAX)
            for token in tokens:
                _check_number("token", token)
            _check_range("a session number", session, 1, INT_MAX)
            _check_duration("ttl", ttl_ms, limits.TTL_MS_MIN, limits.TTL_MS_MAX)
        case OpenSession(key, timeout_ms, description, namespace):
            check_namespace(namespace)
            _check_session(key, timeout_ms, description)
        case AttachSession(session, key, attach, timeout_ms, description, new_key):
            _check_number("session", session)
            _check_session(key, timeout_ms, description)
            _check_session(new_key or key, timeout_ms, description)
            _check_range("attach number", attach, 1, limits.ATTACHES_MAX)
        case CloseSession():
            pass  # it has no fields
        case EndSession(session):
            _check_number("session", session)
        case BindSession(verifier):
            _check_range("a verifier", verifier, 0, INT_MAX)
        case ReportDeaths(secrets):
            _check_range("the number of deaths", len(secrets), 1, limits.DEATHS_PER_REPORT_MAX)
            if not all(type(secret) is bytes and len(secret) == limits.SESSION_KEY_BYTES for secret in secrets):
                raise BadRequest(f"the secret of a session file must be {limits.SESSION_KEY_BYTES} bytes")
        case KeepAlive():
            raise BadRequest("KeepAlive is reserved for gateways; clients must send Ping")
        case Ping(claims) | Acknowledge(claims):
            for claim in claims:
                _check_number("claim", claim)
            if len(claims) > limits.CLAIMS_PER_PING_MAX:
                raise BadRequest(f"a ping can list at most {limits.CLAIMS_PER_PING_MAX} claims, got {len(claims)}")
        case Withdraw(numbers):
            _check_range("the number of requests", len(numbers), 1, limits.REQUESTS_PER_WITHDRAWAL_MAX)
            for number in numbers:
                _check_range("a request number", number, 1, INT_MAX - 1)
        case Cancel(claim, loss):
            _check_number("claim", claim)
            if loss:
                _check_choice("loss", loss, REPORTABLE)
        case Amend(claim, count, _, wait_ms, _, data):
            _check_number("claim", claim)
            if count != KEEP:
                _check_range("count", count, 1, limits.SEMAPHORE_LIMIT_MAX)
            if wait_ms not in (KEEP, FOREVER):
                _check_duration("wait", wait_ms, 0, limits.WAIT_MS_MAX)
            _check_data(data)
        case Break(token, reason):
            _check_number("token", token)
            _check_text("a reason", reason, limits.DESCRIPTION_BYTES_MAX)
        case Unblock(claim, reason):
            _check_number("claim", claim)
            _check_text("a reason", reason, limits.DESCRIPTION_BYTES_MAX)
        case Transact(checks, steps):
            _check_transaction(checks, steps)
        case CreateNamespace(name, config) | AlterNamespace(name, config):
            check_namespace(name)
            _check_config(config)
        case DropNamespace(name) | DescribeNamespace(name):
            check_namespace(name)
        case ListClaims(namespace, after, limit):
            _check_page(namespace, after, limit)
        case ListRecords(kind, namespace, after, limit):
            _check_choice("record kind", kind, RECORD_KINDS)
            _check_page(namespace, after, limit)
        case ListTombstones(namespace, path, after):
            _check_optional_location(namespace, path)
            _check_number("tombstone", after)
        case ListMarks(namespace, path, below, after, limit):
            check_flag("below", below)
            (_check_optional_location if below else _check_location)(namespace, path)
            _check_number("token", after)
            _check_range("page size", limit, 0, limits.LIST_PAGE_MAX)
        case Complete() | CompleteLate() | ReadResult():
            _check_result_request(operation)
        case ReadRegisters(namespace, path, with_data, after, numbers):
            _check_optional_location(namespace, path)
            check_flag("data", with_data)
            _check_range("number of registers", len(numbers), 0, limits.LIST_PAGE_MAX)
            for number in (after, *numbers):
                _check_number("register", number)
        case ReadEvents(namespace, path, _, after, limit):
            _check_optional_location(namespace, path)
            _check_number("revision", after)
            _check_range("page size", limit, 1, limits.EVENT_PAGE_MAX)
        case Allow(name, key, grants, quota, bytes_max):
            _check_rule(name, key, grants)
            _check_quota(quota)
            if bytes_max != UNCHANGED:
                _check_range("the bytes quota", bytes_max, 0, limits.STATE_BYTES_MAX)
        case Revoke(name, key, grants):
            _check_rule(name, key, grants)
        case ListKeys(after, limit):
            _check_page("", after, limit)
        case Search():
            _check_search(operation)
        case ListBreakable(tokens):
            _check_range("the number of tokens", len(tokens), 1, limits.LIST_PAGE_MAX)
            for token in tokens:
                _check_number("token", token)
        case ListBlockers(claim):
            _check_number("claim", claim)
        case ReadTimeline(scope, lanes, exclude):
            _check_scope(scope)
            _check_range("lanes", lanes, 1, limits.TIMELINE_LANES_MAX)
            check_path(exclude)
        case ReadActivity(scope, buckets):
            _check_scope(scope)
            _check_range("buckets", buckets, 1, limits.ACTIVITY_BUCKETS_MAX)
        case _:
            _check_operation_on_path(operation)


def _check_search(search: Search) -> None:
    _check_choice("record kind", search.kind, SORT_ORDERS)
    _check_choice("sort", search.sort, SORT_ORDERS[search.kind])
    check_flag("descending", search.descending)
    check_flag("users_only", search.users_only)
    _check_page(search.namespace, search.cursor, search.limit)
    _check_number("session", search.session)
    if search.text != "":
        _check_name("the search text", search.text)
    if search.holder != "":
        check_holder(search.holder)
    if search.mode != "":
        _check_choice("mode", search.mode, [mode.name.lower() for mode in Mode])
    if search.state != "":
        _check_choice("state", search.state, CLAIM_STATES)


def _check_scope(scope: Scope) -> None:
    _check_optional_location(scope.namespace, ())
    check_path(scope.path)
    _check_range("the length of the time range in ms", scope.duration_ms, 1, INT_MAX)
    _check_range("the end of the time range", scope.end_ms, 0, INT_MAX)


def check_key_name(name: str) -> None:
    if KEY_NAME_PATTERN.fullmatch(name) is None:
        raise BadRequest(
            f"a key name must be 1 to {limits.KEY_NAME_BYTES_MAX} letters, digits or ._@- and start with a "
            f"letter or digit, got {hide_keys(name)!r:.80}"
        )


def _check_rule(name: str, key: bytes, grants: tuple[Grant, ...]) -> None:
    check_key_name(name)
    if len(key) not in (0, limits.PUBLIC_KEY_BYTES):
        raise BadRequest(f"a public key must have {limits.PUBLIC_KEY_BYTES} bytes, got {len(key)}")
    if len(grants) > limits.GRANTS_PER_KEY_MAX:
        raise BadRequest(f"a key name can have at most {limits.GRANTS_PER_KEY_MAX} rights, got {len(grants)}")
    for grant in grants:
        _check_range("right", int(grant.right), min(Right), max(Right))
        if grant.namespace != ALL_NAMESPACES:
            check_namespace(grant.namespace)
        elif grant.path:
            raise BadRequest("a right on a path needs a namespace")
        if grant.right == Right.OPERATE and grant.namespace != ALL_NAMESPACES:
            raise BadRequest("the operate right applies to the whole cluster, not to a namespace")
        check_path(grant.path)


def _check_quota(quota: Quota) -> None:
    maxima = {"sessions": limits.SESSIONS_MAX, "claims": limits.CLAIMS_MAX, "requests": limits.KEY_REQUESTS_MAX}
    for name, maximum in maxima.items():
        number = getattr(quota, name)
        if number != UNCHANGED:
            _check_range(f"the {name} quota", number, 0, maximum)


def _check_operation_on_path(operation: Any) -> None:
    _check_location(operation.namespace, operation.path)
    match operation:
        case CreateSemaphore(_, _, limit, data):
            _check_range("limit", limit, 1, limits.SEMAPHORE_LIMIT_MAX)
            _check_data(data)
        case ResizeSemaphore(_, _, limit):
            _check_range("limit", limit, 1, limits.SEMAPHORE_LIMIT_MAX)
        case UpdateSemaphore(_, _, data):
            _check_data(data)
        case Pin(_, _, entity) | Unpin(_, _, entity):
            _check_text("an entity", entity, limits.NAME_BYTES_MAX)
        case PutRegister(_, _, token, version, data):
            _check_number("token", token)
            _check_version(version)
            _check_data(data)
        case EraseRegister(_, _, token, version):
            _check_number("token", token)
            _check_version(version)
        case PurgeRegisters(_, _, below, version, after):
            check_flag("below", below)
            _check_version(version)
            _check_number("register", after)
            if below and version != ANY_VERSION:
                raise BadRequest("a version can be given only for a single register, not for all under a path")
        case ClearMarks(_, _, below, reason, upto):
            check_flag("below", below)
            _check_text("a reason", reason, limits.DESCRIPTION_BYTES_MAX)
            _check_number("token", upto)
        case AdjustPermit(_, _, token, units):
            _check_number("token", token)
            _check_range("cost", units, 0, limits.SEMAPHORE_LIMIT_MAX)
        case HeldBy(_, _, holder):
            check_holder(holder)
        case RegisterHasVersion(_, _, version):
            _check_version(version)
        case ListOverlapping(_, _, after, limit):
            _check_number("claim", after)
            _check_range("page size", limit, 1, limits.CLAIMS_SEARCH_MAX)
        case ReadClaims(_, _, numbers):
            _check_range("the number of claims", len(numbers), 1, limits.LIST_PAGE_MAX)
            for number in numbers:
                _check_number("claim", number)
        case Describe() | DeleteSemaphore() | GetRegister() | PathIsFree():
            pass
        case _:
            raise BadRequest(f"{type(operation).__name__} is not an operation")


def _check_claim(claim: Claim) -> None:
    check_namespace(claim.namespace)
    count, wants_all_free = len(claim.resources), False
    if not 1 <= count <= limits.RESOURCES_PER_CLAIM_MAX:
        advice = f"; {LOCK_THE_PARENT}" if count else ""
        raise BadRequest(f"a claim must have 1 to {limits.RESOURCES_PER_CLAIM_MAX} resources, got {count}{advice}")
    for resource in claim.resources:
        check_resource(resource)
        wants_all_free |= resource.count == ALL_FREE
    if count > 1:
        _check_total_size(claim.resources)
        _check_combination(claim.resources)
    if wants_all_free and (count > 1 or claim.wait_ms):
        raise BadRequest("a claim for all free units must have one resource and must not wait")
    check_terms(claim)
    if claim.mark_ms or claim.once:
        _check_mark(claim)
    if claim.any_of and (claim.wait_ms or claim.mark_ms or any(item.mode != WRITE for item in claim.resources)):
        raise BadRequest("a claim for any one of its names must be exclusive, and can neither wait nor leave a mark")


def _check_claim_with_key(operation: ClaimWithKey) -> None:
    for digest in (operation.key, operation.fingerprint):
        if type(digest) is not bytes or len(digest) != limits.IDEMPOTENCY_DIGEST_BYTES:
            raise BadRequest(f"an idempotency key and its fingerprint must be {limits.IDEMPOTENCY_DIGEST_BYTES} bytes")
    if type(claim := operation.claim) is not Claim:
        raise BadRequest("only a claim can have an idempotency key")
    _check_claim(claim)
    plain = Claim(claim.namespace, claim.resources, claim.holder, claim.data, claim.ttl_ms, claim.wait_ms, True)
    is_special = any(resource.mode == Mode.OBSERVE or resource.count == ALL_FREE for resource in claim.resources)
    if claim != plain or is_special or claim.wait_ms == FOREVER:
        raise BadRequest("a claim with an idempotency key must be for a plain detached lease, and have a timeout")


def _check_total_size(resources: tuple[Resource, ...]) -> None:
    size = sum(len(segment.encode()) for resource in resources for segment in resource.path)
    if size > limits.CLAIM_PATHS_BYTES_MAX:
        raise BadRequest(
            f"the paths of a claim must have at most {limits.CLAIM_PATHS_BYTES_MAX} bytes in total, got {size}"
        )


def _check_claim_permits(claim: ClaimPermits) -> None:
    check_namespace(claim.namespace)
    _check_range("the number of combined limits", len(claim.resources), 2, limits.COMBINED_LIMITS_MAX)
    if len(claim.windows_ms) != len(claim.resources):
        raise BadRequest("each of the combined limits must have one window")
    for resource, window_ms in zip(claim.resources, claim.windows_ms, strict=True):
        check_resource(resource)
        _check_duration("the duration of a mark", window_ms, limits.TTL_MS_MIN, limits.MARK_MS_MAX)
        if not (resource.path and 0 < resource.count <= resource.limit):
            raise BadRequest("each of the combined limits must have a name, a count and a limit")
    if len(dict.fromkeys(resource.path for resource in claim.resources)) < len(claim.resources):
        raise BadRequest("combined limits must have different names, because all permits on one name count together")
    _check_total_size(claim.resources)
    check_terms(claim)


def _check_claim_any(claim: ClaimAny) -> None:
    check_namespace(claim.namespace)
    _check_range("count", claim.count, 1, limits.RESOURCES_PER_CLAIM_MAX)  # the cache would take 1.0 for 1
    _check_pool(claim.resources, claim.count)
    check_terms(claim)


@cache_recurring
def _check_pool(resources: tuple[Resource, ...], count: int) -> None:
    for resource in resources:
        check_resource(resource)
        if resource.mode != WRITE:
            raise BadRequest("the names of a pool can only be claimed exclusively")
    paths = [resource.path for resource in resources]
    if not paths or not fits_in_pool(paths):
        raise BadRequest(
            f"a pool must have 1 to {limits.POOL_NAMES_MAX} names, with at most {limits.POOL_SEGMENTS_MAX} segments "
            f"and {limits.POOL_BYTES_MAX} bytes in total"
        )
    if any(first >= second for first, second in pairwise(paths)):
        raise BadRequest("the names of a pool must be distinct and sorted")
    check_pool_count(paths, count)


def fits_in_pool(paths: Sequence[tuple[str, ...]]) -> bool:
    """Return whether one `ClaimAny` can carry all these valid paths."""
    return (
        len(paths) <= limits.POOL_NAMES_MAX
        and sum(map(len, paths)) <= limits.POOL_SEGMENTS_MAX
        and len("".join(map("".join, paths)).encode()) <= limits.POOL_BYTES_MAX
    )


def check_pool_count(paths: Sequence[tuple[str, ...]], count: int) -> None:
    """Require that any `count` of these valid paths fit in one lease."""
    _check_range("count", count, 1, limits.RESOURCES_PER_CLAIM_MAX)
    if count > len(paths):
        raise BadRequest(f"count must be at most the number of different names ({len(paths)}), got {count}")
    if count > 1:
        size = sum(sorted(len("".join(path).encode()) for path in paths)[-count:])
        if size > limits.CLAIM_PATHS_BYTES_MAX:
            raise BadRequest(
                f"any {count} names of the pool must have at most {limits.CLAIM_PATHS_BYTES_MAX} bytes in total, "
                f"got {size}"
            )


def check_terms(claim: ClaimRequest) -> None:
    check_holder(claim.holder)
    _check_data(claim.data)
    check_flag("detached", claim.detached)
    if claim.ttl_ms:
        _check_duration("ttl", claim.ttl_ms, limits.TTL_MS_MIN, limits.TTL_MS_MAX)
    elif claim.detached:
        raise BadRequest("a detached claim needs a TTL, because nothing else would end it")
    if claim.wait_ms != FOREVER:
        _check_duration("wait", claim.wait_ms, 0, limits.WAIT_MS_MAX)
    if claim.max_hold_ms:
        _check_duration("maximum hold", claim.max_hold_ms, limits.TTL_MS_MIN, limits.MAX_HOLD_MS_MAX)
    _check_number("chain", claim.chain)


def _check_mark(claim: Claim) -> None:
    _check_duration("the duration of a mark", claim.mark_ms, limits.TTL_MS_MIN, limits.MARK_MS_MAX)
    first, paths = claim.resources[0], dict.fromkeys(resource.path for resource in claim.resources)
    if () in paths or len(paths) < len(claim.resources):
        raise BadRequest("the name of a mark must not be empty or repeated")
    if claim.once:
        if len(paths) > 1 or first.mode != WRITE:
            raise BadRequest("only an exclusive lease on one name can become a mark")
    elif claim.ttl_ms or claim.max_hold_ms:
        raise BadRequest("a mark has no TTL and no maximum hold, because nobody holds it")
    elif first.mode == Mode.COUNT:
        if len(paths) > 1 or first.count > first.limit:
            raise BadRequest("a claim for a permit must have one name, a count and a limit")
    elif claim.wait_ms or any(resource.mode != WRITE for resource in claim.resources):
        raise BadRequest("a claim that marks whole names must be exclusive, and cannot wait")


def _check_result_request(request: Complete | CompleteLate | ReadResult) -> None:
    if type(request.fingerprint) is not bytes or len(request.fingerprint) not in (0, limits.FINGERPRINT_BYTES):
        raise BadRequest(f"a fingerprint must be empty, or have {limits.FINGERPRINT_BYTES} bytes")
    if isinstance(request, ReadResult):
        _check_location(request.namespace, request.path)
        _check_range("the size of a result", request.bytes_max, 0, limits.DATA_BYTES_MAX)
        return
    if isinstance(request, CompleteLate):  # without one, its claim would be for a lease
        _check_duration("the duration of a mark", request.mark_ms, limits.TTL_MS_MIN, limits.MARK_MS_MAX)
    check_operation(request.to_plain())
    _check_data(request.data)


def check_resource(resource: Resource) -> None:
    check_path(resource.path)
    if resource.mode == WRITE and not (resource.count or resource.limit):
        return
    match resource.mode:
        case Mode.COUNT:
            _check_range("limit", resource.limit, 0, limits.SEMAPHORE_LIMIT_MAX)
            if resource.count == ALL_FREE:
                return
            _check_range("count", resource.count, 1, limits.SEMAPHORE_LIMIT_MAX)
            if 0 < resource.limit < resource.count:
                raise BadRequest(
                    f"a count of {resource.count} is above the limit of {resource.limit} and can never be granted"
                )
        case Mode.WRITE | Mode.READ | Mode.OBSERVE:
            if resource.count or resource.limit:
                raise BadRequest("only a claim on a semaphore has a count or a limit")
        case _:
            raise BadRequest(f"{resource.mode} is not a valid claim mode")


def _check_combination(resources: tuple[Resource, ...]) -> None:
    if any(resource.mode == Mode.OBSERVE for resource in resources):
        raise BadRequest("an observing claim must have exactly one resource")
    paths = [resource.path for resource in drop_covered(resources)]
    if len(dict.fromkeys(paths)) < len(paths):
        raise BadRequest("a claim must not name a semaphore twice, even in different modes")


def _check_session(key: bytes, timeout_ms: int, description: str) -> None:
    if description != "":
        _check_text("a description", description, limits.DESCRIPTION_BYTES_MAX)
    if len(key) != limits.SESSION_KEY_BYTES:
        raise BadRequest(f"a session key must have {limits.SESSION_KEY_BYTES} bytes, got {len(key)}")
    _check_duration("session timeout", timeout_ms, limits.SESSION_TIMEOUT_MS_MIN, limits.SESSION_TIMEOUT_MS_MAX)


def _check_transaction(checks: tuple[Any, ...], steps: tuple[Any, ...]) -> None:
    for label, parts in (("checks", checks), ("steps", steps)):
        if len(parts) > limits.TRANSACTION_ITEMS_MAX:
            raise BadRequest(
                f"a transaction must have at most {limits.TRANSACTION_ITEMS_MAX} {label}, got {len(parts)}"
            )
    if not steps and not checks:
        raise BadRequest("a transaction needs a check or a step")
    for part in checks:
        check_transaction_part(part, Check)
    for part in steps:
        check_transaction_part(part, Step)
    targets = [get_step_target(step) for step in steps]
    if len(dict.fromkeys(targets)) < len(targets):
        raise BadRequest("two steps of a transaction must not change the same thing")
    size = len(encode(Transact(checks, steps)))
    if size > limits.TRANSACTION_BYTES_MAX:
        raise BadRequest(f"a transaction must have at most {limits.TRANSACTION_BYTES_MAX} bytes, got {size}")


def check_transaction_part(part: Any, allowed_types: Any) -> None:
    """Validate a transaction's check or step, which must be one of `allowed_types`."""
    if not isinstance(part, allowed_types):
        raise BadRequest(f"{type(part).__name__} cannot be part of a transaction")
    if isinstance(part, TokenHeld):
        _check_number("token", part.token)
    else:
        check_operation(part)


def get_step_target(step: Any) -> tuple[Any, ...]:
    """Return a key for what a transaction step modifies. No two steps may have the same key."""
    match step:
        case PutRegister(namespace, path) | EraseRegister(namespace, path):
            return ("register", namespace, path)
        case Pin(namespace, path, entity) | Unpin(namespace, path, entity):
            return ("pin", namespace, path, entity)
        case UpdateSemaphore(namespace, path):
            return ("semaphore", namespace, path)
        case _:
            return ("token", step.token)


def _check_config(config: NamespaceConfig) -> None:
    for label, value, low, high in (
        ("default TTL", config.default_ttl_ms, limits.TTL_MS_MIN, limits.TTL_MS_MAX),
        ("maximum TTL", config.ttl_max_ms, limits.TTL_MS_MIN, limits.TTL_MS_MAX),
        ("session grace", config.session_grace_ms, 0, limits.SESSION_GRACE_MS_MAX),
        ("lock delay", config.lock_delay_ms, 0, limits.LOCK_DELAY_MS_MAX),
    ):
        if value not in (0, KEEP):
            _check_duration(label, value, low, high)
    if type(config.claims_max) is not int or config.claims_max not in (0, KEEP):
        _check_range("limit on claims", config.claims_max, 1, limits.CLAIMS_MAX)
    if 0 < config.ttl_max_ms < KEEP and config.ttl_max_ms < config.default_ttl_ms < KEEP:
        raise BadRequest("the default TTL is longer than the maximum TTL")


def check_flag(name: str, flag: Any) -> None:
    """Require a real bool; otherwise "no" would count as true."""
    if type(flag) is not bool:
        raise BadRequest(f"{name} must be True or False, got {flag!r:.80}")


def check_holder(holder: str) -> None:
    """Require a holder name to be non-empty, printable and not too long."""
    _check_text("a holder's name", holder, limits.HOLDER_BYTES_MAX)


def _check_location(namespace: str, path: tuple[str, ...]) -> None:
    check_namespace(namespace)
    check_path(path)


def _check_optional_location(namespace: str, path: tuple[str, ...]) -> None:
    if namespace != "":
        _check_location(namespace, path)
    elif path:
        raise BadRequest("a path needs a namespace")


def check_path(path: tuple[str, ...]) -> None:
    """Validate a path's segments. The empty path is valid and means the whole namespace."""
    if len(path) > limits.PATH_SEGMENTS_MAX:
        raise BadRequest(f"a path must have at most {limits.PATH_SEGMENTS_MAX} segments, got {len(path)}")
    for segment in path:
        _check_name("a name", segment)
    if len(path) > 1 and (size := len("".join(path).encode())) > limits.PATH_BYTES_MAX:
        raise BadRequest(f"a path must have at most {limits.PATH_BYTES_MAX} bytes in UTF-8, got {size}")


def _check_page(namespace: str, after: int, limit: int) -> None:
    if namespace != "":
        check_namespace(namespace)
    _check_number("claim", after)
    _check_range("page size", limit, 1, limits.LIST_PAGE_MAX)


def _check_number(label: str, number: Any) -> None:
    if type(number) is not int:
        raise BadRequest(f"a {label} number must be a whole number, got {type(number).__name__}")
    if not 0 <= number <= INT_MAX:
        raise BadRequest(f"a {label} number must be between 0 and {INT_MAX}, got {number}")


def _check_version(version: int) -> None:
    if version != ANY_VERSION:
        _check_number("version", version)


def check_namespace(namespace: str) -> None:
    _check_text("a namespace", namespace, limits.NAMESPACE_BYTES_MAX)


def _check_data(data: Any) -> None:
    if not isinstance(data, bytes):
        raise BadRequest(f"data must be bytes, got {type(data).__name__}")
    if len(data) > limits.DATA_BYTES_MAX:
        raise BadRequest(f"data must have at most {limits.DATA_BYTES_MAX} bytes, got {len(data)}")


def _check_name(label: str, name: Any) -> None:
    """Validate text that may come from an application's users, such as a file name."""
    if type(name) is str and 0 < len(name) <= limits.NAME_BYTES_MAX and name.isascii() and name.isprintable():
        return
    _check_size(label, name, limits.NAME_BYTES_MAX)
    if has_control_character(name):
        raise BadRequest(f"{label} must not contain control characters: {name[:40]!r}")


def _check_text(label: str, text: Any, bytes_max: int) -> None:
    """Validate text that a programmer or operator chooses. Every release displays some of it without escaping."""
    if type(text) is str and 0 < len(text) <= bytes_max and text.isascii() and text.isprintable():
        return
    _check_size(label, text, bytes_max)
    if not is_printable(text):
        raise BadRequest(f"{label} must be printable: {text[:40]!r}")


def _check_size(label: str, text: Any, bytes_max: int) -> None:
    if not isinstance(text, str):
        raise BadRequest(f"{label} must be text, got {type(text).__name__}")
    if not text:
        raise BadRequest(f"{label} must not be empty")
    try:
        size = len(text.encode())
    except UnicodeEncodeError:
        raise BadRequest(f"{label} must be valid Unicode text") from None
    if size > bytes_max:
        raise BadRequest(f"{label} must have at most {bytes_max} bytes in UTF-8, got {size}")


def _check_choice(label: str, choice: Any, choices: Collection[str]) -> None:
    if type(choice) is not str or choice not in choices:
        raise BadRequest(f"{label} must be one of {', '.join(choices)}, got {choice!r:.80}")


def _check_range(label: str, value: Any, low: int, high: int) -> None:
    if type(value) is not int:
        raise BadRequest(f"{label} must be a whole number, got {type(value).__name__}")
    if not low <= value <= high:
        raise BadRequest(f"{label} must be between {low} and {high}, got {value}")


def _check_duration(label: str, value_ms: int, low_ms: int, high_ms: int) -> None:
    if not low_ms <= value_ms <= high_ms:
        low, high, actual = map(format_seconds, (low_ms, high_ms, value_ms))
        raise BadRequest(f"{label} must be between {low} and {high}, got {actual}")


def format_seconds(ms: int) -> str:
    return f"{ms / 1000:.12g} s"
