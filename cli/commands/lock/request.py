"""What `lessor lock` or `lessor hold` asks for, once its options have been validated."""

import argparse
from collections.abc import Sequence
from dataclasses import replace

from ....client.resources import format_pool, units
from ....client.shared.marks.schedule import Schedule, parse_schedule
from ....core.errors import BadRequest
from ....core.text import format_shell_name
from ....core.value import frozen
from ....core.wire.resources import Mode, Resource
from ...names import parse_name
from ...output import print_error
from ...parser import Parser


@frozen
class Request:
    """`pool_count` is how many of the resources `--any` asks for, or 0 for all of them."""

    resources: Sequence[Resource]
    schedule: Schedule
    pool_count: int = 0

    def format_names(self) -> str:
        if self.pool_count:
            return format_pool(self.resources, self.pool_count, join_names)
        return join_names(self.resources)


def join_names(resources: Sequence[Resource]) -> str:
    return ", ".join(format_shell_name(resource.path) for resource in resources)


def parse_request(options: argparse.Namespace, schedule: Schedule) -> Request:
    """Reject conflicting options, and return the request for all the NAMEs."""
    if options.read and options.count:
        options.parser.error("--read cannot be used with --count")
    if options.limit and not options.count:
        options.parser.error("--limit requires --count")
    paths = [parse_name(name, options) for name in options.name]
    mode = Mode.READ if options.read else Mode.WRITE
    resources = [units(path, options.count, options.limit) if options.count else Resource(path, mode) for path in paths]
    return Request(resources, schedule)


def _parse_pool(options: argparse.Namespace, schedule: Schedule) -> Request:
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
    return Request(resources, schedule, count)


def parse_job_request(options: argparse.Namespace) -> Request:
    """Return the request of `lessor lock`, which also has the options of `singleton`."""
    try:
        return _parse_job_request(options)
    except BadRequest as error:
        parser: Parser = options.parser
        parser.error(str(error))  # which says where a flag that was not typed is set


def _parse_job_request(options: argparse.Namespace) -> Request:
    timeout, every, min_hold, until_success = (
        options.timeout,
        options.every,
        options.min_hold or 0,
        options.until_success,
    )
    if (every is not None or min_hold) and not until_success:
        timeout = timeout or 0
    schedule = parse_schedule(
        timeout, every, min_hold, options.overdue_after, until_success=until_success, spell=_to_flag
    )
    if min_hold and not until_success and timeout < min_hold:
        # Under cron, a short wait for the end of --min-hold would let a host whose clock is behind repeat the job.
        schedule = replace(schedule, waits_for_min_hold=False)
    elif min_hold and not until_success and options.parser.is_ambient("--timeout"):
        options.parser.error(
            "--timeout is not shorter than --min-hold, so every host would run the job in turn; pass --timeout 0, or "
            "if you mean that, pass the long timeout on the command line"
        )
    if options.any:
        return _parse_pool(options, schedule)
    request = parse_request(options, schedule)
    jobs = list(dict.fromkeys(resource.path for resource in request.resources))
    schedule.check_jobs(jobs, _to_flag, format_shell_name)
    if shared := "--read" if options.read else "--count" if options.count else "":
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
    return request


def _to_flag(option: str) -> str:
    return "--" + option.replace("_", "-")
