"""Takes a lock on a three-node cluster, and finds it through the dashboard. Runs in a fresh environment."""

import json
import re
import subprocess
import sys
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import lessor
import lessor.testing

assert Path(lessor.__file__).is_relative_to(sys.prefix), lessor.__file__
open_url = build_opener(ProxyHandler({})).open

with lessor.testing.Cluster(3, processes=True) as cluster:
    lessor.configure(endpoints=cluster.endpoints, request_timeout=60)
    command = [Path(sys.executable).with_name("lessor"), "web", "--port", "0", "--endpoints", cluster.endpoints]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as web:
        try:
            url = next(found[0] for line in web.stdout if (found := re.search(r"http://127\.0\.0\.1:\d+", line)))
            page = open_url(url, timeout=60).read().decode()
            files = re.findall(r'(?:src|href)="/?(static/[^"]+)"', page)
            assert files, page
            for file in files:
                assert open_url(f"{url}/{file}", timeout=60).read()
            with lessor.lock("installed", ttl=120) as lease:
                leases = json.load(open_url(f"{url}/api/leases", timeout=60))["leases"]
                assert [row["token"] for row in leases] == [lease.token]
        finally:
            web.terminate()
    print(lessor.__version__)
