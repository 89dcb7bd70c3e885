"""The decisions of the calls that leave a mark: `once`, scheduled jobs and quotas.

One call of `once`
------------------

1. `once.py` computes the call's name, and its fingerprint with `fingerprints.py`.
2. The call takes a lock on that name. If the name has a mark instead, the call is a duplicate: `once.py` then skips it,
   or returns what `stored_results.py` has read. `origins.py` says which function has stored that.
3. The work runs. `transactions.py` fails it if it leaves a locked transaction open.
4. `completion.py` turns the lease into the mark, whatever has become of the lease. It keeps trying as `due_mark.py`
   describes.

Jobs and quotas
---------------

- `schedule.py` validates the options of a job, and `periods.py` decides which period a call belongs to.
  `success_mark.py` marks that period for `until_success`.
- `calendars.py` decides which period of a quota a call belongs to.
- `unused_marks.py` takes back the marks of a call that ends before its work begins.
"""
