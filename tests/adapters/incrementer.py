"""Increments the balance in locked transactions until the file `stop` appears, and reports each step on stdout.

If a file is named after a step, the first process to reach that step removes it and stops itself with SIGSTOP.
"""

import os
import signal
import sys
from contextlib import closing, nullcontext
from pathlib import Path

import lessor
from lessor.adapters.fences import Fences

from ..support.databases import Database
from .stacks import open_stack

TTL_S = 1


def reach(step):
    os.write(1, f"{step} {os.getpid()}\n".encode())
    try:
        Path(folder, step).unlink()
    except FileNotFoundError:
        return
    os.write(1, f"paused {os.getpid()}\n".encode())
    os.kill(os.getpid(), signal.SIGSTOP)


def lock_or_pause(fences, resource, lease, lock=Fences._lock):
    if lease.token not in fenced_tokens:
        fenced_tokens.add(lease.token)
        reach("fence")
    return lock(fences, resource, lease) if mode == "fenced" else None


def increment(transaction):
    if stack == "django":
        from lessor.adapters.django import locked_transaction

        block = locked_transaction(tuple(name.split("/")), using=transaction.alias, ttl=TTL_S)
    else:
        block = nullcontext(transaction.lock(tuple(name.split("/")), ttl=TTL_S))
    with block:
        balance = transaction.read()
        reach("read")
        transaction.write(balance + 1)
    if stack != "django":
        transaction.commit()


if __name__ == "__main__":
    folder, mode, stack, isolation, *database, name = sys.argv[1:]
    fenced_tokens = set()
    Fences._lock = lock_or_pause
    if mode != "fenced":
        Fences.verify = Fences.record_commit = lambda fences: None
    with closing(open_stack(stack, Database(*database), isolation or None)) as transaction:
        transaction.before_commit(lambda: reach("commit"))
        while not Path(folder, "stop").exists():
            try:
                increment(transaction)
            except lessor.LessorError:
                transaction.rollback()
            else:
                reach("acknowledged")
