"""Recipes for the asyncio client. `names.py` lists what users import from `lessor.recipes.aio`.

- Locks: `cached_lock.py` and `semaphore.py`.
- Leaders: `election.py`, and `stable_leadership.py` for a block that must notice a change of leader.
- Membership: `party.py`, `group.py`, and `announcement.py` for a member that joins again after an outage.
- Waiting for others: `barrier.py` and `gate.py`.
- Jobs: `singleton.py` and `workers.py`. `job_start.py` starts a singleton's run, or `lessor lock`'s, and `markers.py`
  marks that start. `job_recorder.py` stores its outcome, which `recorded_call.py` derives from the function's.
  `success.py` implements `until_success`.
- Their helpers: `observation.py` iterates over changes, and `monitor.py` runs a task beside a block. `base.py` makes a
  pickled recipe take its sender's settings along.
"""
