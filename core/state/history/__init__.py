"""What has happened, for operators and for readers of the event feed. Nothing here affects what an entry does.

- `events.py` keeps past events, for readers that resume from a revision. `recent_reads.py` lets them share a scan, and
  `watched_names.py` lets them skip the events of other names. `renewed_names.py` does its work for shared renewals.
- `timeline.py` keeps the recent holds and waits.
- `statistics.py` keeps the counters and histograms of the metrics.
"""
