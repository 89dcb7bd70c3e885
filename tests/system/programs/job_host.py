"""Calls a job with `until_success` once in the given period, and notes what happens."""

import asyncio
import json
import os
import signal
import sys
import time

import lessor
import lessor.aio
import lessor.recipes.aio

endpoints, notes, length, period, api, fate = sys.argv[1:]
host = int(os.environ.setdefault("JOB_HOST", str(os.getpid())))
OPTIONS = {"every": int(length), "until_success": True, "ttl": 4}


def note(what, token=0, is_held=lambda: True):
    entry = {"what": what, "period": int(period), "host": host, "fate": fate, "token": token, "at": time.time()}
    with open(notes, "a") as file:
        file.write(json.dumps(entry | {"held": is_held()}) + "\n")


def work(token, is_held=lambda: True):
    note("began", token, is_held)
    sum(range(10_000_000))
    note("finished" if fate in ("succeed", "die when done") else "stopped", token, is_held)
    if fate.startswith("die"):
        os.killpg(host, signal.SIGKILL)
    if fate == "exit":  # as in a deploy
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        os.kill(host, signal.SIGTERM)
        signal.pause()
    if fate == "fail":
        sys.exit(1)
    return "succeeded"


def work_under(lease):
    return work(lease.token, lambda: lease.held)


async def call_asyncio():
    async def job():
        return work_under(lessor.recipes.aio.job_lease())

    return await lessor.aio.connect(endpoints).singleton("job", **OPTIONS)(job)()


def call_blocking():
    return lessor.connect(endpoints).singleton("job", **OPTIONS)(lambda: work_under(lessor.recipes.job_lease()))()


def call_command():
    from lessor.cli.app import main

    flags = [f"--every={length}", "--until-success", "--ttl=4", "--quiet", f"--endpoints={endpoints}"]
    code = main(["lock", "job", *flags, "--", sys.executable, *sys.argv])
    return {0: "succeeded", 120: lessor.SKIPPED, 122: "lost"}.get(code, "failed")


if host != os.getpid():  # the command of `lessor lock`
    work(int(os.environ["LESSOR_LOCK_TOKEN"]))
    sys.exit()
os.setpgrp()
if time.time() > (int(period) + 0.5) * int(length):  # after a stall, the call could fall into the next period
    sys.exit()
note("called")
try:
    note(
        (asyncio.run(call_asyncio()) if api == "asyncio" else call_command() if api == "command" else call_blocking())
        or "skipped"
    )
except lessor.LeaseLost:
    note("lost")
except SystemExit:
    note("failed")
