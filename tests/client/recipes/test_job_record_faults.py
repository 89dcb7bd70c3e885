"""A job with `overdue_after` on a service that really refuses its record, or does not respond."""

import pytest

import lessor
from lessor.client.sansio.work.job_record import decode_record, to_record_path
from lessor.client.sync.recipes import job_recorder

from ...support.keyed import keyed

pytestmark = pytest.mark.slow

PATH = to_record_path(("job",))


@pytest.fixture
def cluster(tmp_path):
    with keyed(tmp_path, 1) as cluster:
        cluster.wait_for_upgrade()
        yield cluster


def connect_restricted(cluster, **quotas):
    key = cluster.make_unknown_key("app")
    with lessor.connect(cluster.connect_to, key=cluster.key("alice")) as operator:
        public = key.with_suffix(".pub").read_text().strip()
        operator.allow_key("app", public, right="hold", namespace="default", under="job", **quotas)
    return lessor.connect(cluster.connect_to, key=key)


def test_the_right_to_hold_the_name_is_enough(cluster, monkeypatch):
    monkeypatch.setattr(job_recorder, "TIMEOUT_MS", 60_000)
    with connect_restricted(cluster) as client:
        assert client.singleton("job", overdue_after="1h", ttl=600)(lambda: "done")() == "done"
        assert decode_record(client.read_register(PATH).data).success


def test_a_full_quota_does_not_fail_the_run(cluster, caplog):
    with connect_restricted(cluster, bytes=5000) as client:
        with client.lock("job", ttl=600) as lease:
            for size in range(5000, 0, -100):
                try:
                    lease.write(bytes(size))
                    break
                except lessor.ServiceBusy:
                    continue
        assert client.singleton("job", overdue_after="1h", ttl=600)(lambda: "done")() == "done"
        assert not client.read_register(PATH)
    assert "cannot record the end of the job 'job'" in caplog.text


def test_an_outage_at_the_end_does_not_fail_the_run(cluster, caplog, monkeypatch):
    release = lessor.Lease.release  # which would wait for the service, with or without the option
    monkeypatch.setattr(lessor.Lease, "release", lambda lease, **_: release(lease, wait=False))
    with lessor.connect(cluster.connect_to, key=cluster.key("alice")) as client:

        @client.singleton("job", overdue_after="1h", ttl=600)
        def job():
            cluster.stop()
            return "done"

        assert job() == "done"
        cluster.start()  # or closing the client would wait for it
    assert "cannot record the end of the job 'job'" in caplog.text
