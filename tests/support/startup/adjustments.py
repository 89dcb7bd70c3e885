"""The changes that the tests make to lessor's timing, in their own process and in its children.

A child imports this module as it starts, so it must import nothing that the interpreter has not already loaded.
"""

import os
import time

VARIABLE = "TEST_ADJUSTMENTS"
"""Names the adjustments for child processes. Several harnesses remove all variables that start with `LESSOR_`."""

STALL_VARIABLE = "TEST_STALL_SECONDS"

PATIENCE_S = 180 if os.name == "nt" else 60
"""Longer than a busy machine stalls, yet short enough for a hang to raise an error before pytest's own timeout.

Under Wine, most system calls queue at one server process, so on a busy machine a node can take a minute to start.
"""


def _raise_client_timeout(module, assign):
    function = module.configure if hasattr(module, "configure") else module.LeaseClient.__init__
    assign(function, "__kwdefaults__", function.__kwdefaults__ | {"request_timeout": float(PATIENCE_S)})


def _raise_command_timeout(module, assign):
    """Unlike LESSOR_REQUEST_TIMEOUT, this neither overrides a configuration file nor appears in error messages."""
    add_option = module.Parser.option

    def option(parser, *flags, **settings):
        if "--request-timeout" in flags:
            settings["default"] = float(PATIENCE_S)
        add_option(parser, *flags, **settings)

    assign(module.Parser, "option", option)


def _set(name, value):
    return lambda module, assign: assign(module, name, value)


def _hide(*prefixes):
    def is_shown(record):
        return not record.getMessage().startswith(prefixes)

    return lambda module, assign: assign(getattr(module, "lock_log", None) or module.log, "filters", [is_shown])


def _stall_next_vote(module, assign):
    """Delay the next commit of a log entry in this process, as a busy disk does."""
    commit, stalls = module.Journal.commit, iter([float(os.environ[STALL_VARIABLE])])

    def stalling_commit(journal, writes):
        if any(type(write) is module.WriteVote for write in writes) and (seconds := next(stalls, 0)):
            time.sleep(seconds)
        commit(journal, writes)

    assign(module.Journal, "commit", stalling_commit)


ADJUSTMENTS = {
    "timeouts": {
        "lessor.client.aio.lease_client": _raise_client_timeout,
        "lessor.client.sync.lease_client": _raise_client_timeout,
        "lessor.client.shared.settings.configuration": _raise_client_timeout,
        "lessor.client.sansio.extensions.deaths": _set("FIRST_SCAN_MS_MAX", 1000 * PATIENCE_S),
        "lessor.cli.parser": _raise_command_timeout,
        "lessor.actors.node": _set("STOP_TIMEOUT_S", PATIENCE_S),
    },
    "progress": {
        "lessor.client.shared.engine.progress_log": _hide("waiting for the lock service", "cannot watch", "watching"),
        "lessor.cli.commands.lock.acquire": _set("FIRST_WARNING_MS", 1000 * PATIENCE_S),
        "lessor.cli.polling": _set("PROGRESS_INTERVAL_S", PATIENCE_S),
        # An embedded node reports a stall in the same log that a test searches for its client's warnings.
        "lessor.actors.monitoring.watchdog": _hide(
            "role_unresponsive:", "expiry_lagging:", "new_leader:", "disk_slow:", "disk_too_slow:"
        ),
    },
    "stall": {"lessor.storage.journal": _stall_next_vote},
}
"""For each adjustment, the modules that it changes. A change takes the module, and a function like `setattr`."""
