"""What `lessor lock` or `lessor hold` asks for, once its options have been validated."""

import argparse
from collections.abc import Sequence
from dataclasses import replace

from ....client.resources import format_pool, units
from ....client.shared.marks.schedule import Schedule, parse_schedule
from ....core.text import format_shell_name
from ....core.value import frozen
from ....core.wire.resources import Mode, Resource
from ...names import parse_name
from ...output import print_error


@frozen
class Request:
    """`pool_count` is how many of the resources `--any` asks for, or 0 for all of them."""

    resources: Sequence[Resource]
    timeout: float | None
    pool_count: int = 0
    schedule: Schedule = Schedule()

    def format_names(self) -> str:
        if self.pool_count:
            return format_pool(self.resources, self.pool_count, join_names)
        return join_names(self.resources)


def join_names(resources: Sequence[Resource]) -> str:
    return ", ".join(format_shell_name(resource.path) for resource in resources)


def parse_request(options: argparse.Namespace) -> Request:
    """Reject conflicting options, and return the request for all the NAMEs."""
    if options.read and options.count:
        options.parser.error("--read cannot be used with --count")
    if options.limit and not options.count:
        options.parser.error("--limit requires --count")
    paths = [parse_name(name, options) for name in options.name]
    mode = Mode.READ if options.read else Mode.WRITE
    resources = [units(path, options.count, options.limit) if options.count else Resource(path, mode) for path in paths]
    return Request(resources, options.timeout)


def parse_pool_request(options: argparse.Namespace) -> Request:
    """Reject the options that conflict with `--any`, and return the request for its pool."""
    for flag, is_set, reason in (
        ("--read", options.read, "the names of a pool are held exclusively"),
        ("--limit", options.limit, "a pool consists of locks, not semaphores"),
        ("--every", options.every is not None, "a scheduled job needs a fixed name"),
        ("--min-hold", options.min_hold, "a scheduled job needs a fixed name"),
        ("--overdue-after", options.overdue_after is not None, "a scheduled job needs a fixed name"),
    ):
        if is_set:
            options.parser.error(f"--any cannot be used with {flag}, because {reason}")
    resources = list(map(Resource, dict.fromkeys([parse_name(name, options) for name in options.name])))
    count = options.count or 1
    if count > (size := len(resources)):
        options.parser.error(f"--count must be at most the number of different NAMEs ({size}), got {options.count}")
    if size == 1 and ("," in (name := options.name[0]) or " " in name):
        print_error("lock", f"the pool has only one name, {name!r}; pass each name as a separate argument")
    return Request(resources, options.timeout, count)


def add_schedule(request: Request, options: argparse.Namespace) -> Request:
    """Apply `--every`, `--until-success`, `--min-hold` and `--overdue-after`, which `singleton` has too."""
    jobs = list(dict.fromkeys(resource.path for resource in request.resources))
    every, min_hold, overdue_after = options.every, options.min_hold or 0, options.overdue_after
    schedule = parse_schedule(every, min_hold, overdue_after, until_success=options.until_success, spell=_to_flag)
    schedule.check_jobs(jobs, _to_flag)
    if shared := "--read" if options.read else "--count" if options.count and not request.pool_count else "":
        for flag, is_set, reason in (
            ("--until-success", schedule.until_success, "the runs of a period would overlap"),
            ("--overdue-after", schedule.overdue_after_ms, "a shared lease cannot write the job's record"),
        ):
            if is_set:
                options.parser.error(f"{flag} cannot be used with {shared}, because {reason}; remove one of the two")
    if schedule.overdue_after_ms and len(jobs) > 1:
        options.parser.error(
            "--overdue-after cannot be used with several NAMEs, because a job has one record; give one"
        )
    if schedule.until_success or not (schedule.every_ms or schedule.min_hold_ms):
        return replace(request, schedule=schedule)
    # Under cron, a short wait for the end of --min-hold would let a host whose clock is behind repeat the job.
    timeout = request.timeout or 0
    schedule = replace(schedule, waits_for_min_hold=1000 * timeout >= schedule.min_hold_ms)
    return replace(request, timeout=timeout, schedule=schedule)


def _to_flag(option: str) -> str:
    return "--" + option.replace("_", "-")
