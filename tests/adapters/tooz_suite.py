"""Runs tooz's own driver tests against the cluster at TOOZ_TEST_URL, and prints the results as JSON.

They import the drivers of five other services, only to distinguish drivers. Empty classes replace these, so that their
libraries do not have to be installed.
"""

import json
import sys
import unittest
from types import ModuleType

import tooz.drivers

OTHER_DRIVERS = {
    "etcd3gw": "Etcd3Driver",
    "file": "FileDriver",
    "ipc": "IPCDriver",
    "memcached": "MemcachedDriver",
    "redis": "RedisDriver",
}

# Processes started by the tests import this file first, because multiprocessing does that.
for name, driver in OTHER_DRIVERS.items():
    module = ModuleType(f"tooz.drivers.{name}")
    setattr(module, driver, type(driver, (), {}))
    sys.modules[module.__name__] = module
    setattr(tooz.drivers, name, module)


def main() -> None:
    from tooz.tests import test_coordination, test_partitioner

    loader = unittest.TestLoader()
    suites = [loader.loadTestsFromModule(module) for module in (test_coordination, test_partitioner)]
    result = unittest.TextTestRunner(stream=sys.stderr, verbosity=2).run(unittest.TestSuite(suites))
    failures = [f"{test.id()}\n{text}" for test, text in [*result.failures, *result.errors]]
    print(
        json.dumps({"run": result.testsRun, "skipped": [reason for _, reason in result.skipped], "failures": failures})
    )


if __name__ == "__main__":
    main()
