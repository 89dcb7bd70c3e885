"""The recipe for a unique job from the manual of 0.12.0. People have copied it, so it must keep working as it is."""

# ruff: noqa: B904, I001
from celery import shared_task

import lessor
import shop


def reserve(store):  # call this only while holding ("exporting", store)
    return lessor.default_client().try_acquire(("export", store), ttl=3600, detached=True, auto_renew=False)


def request_export(store):
    with lessor.try_lock(("exporting", store)) as idle:
        reservation = reserve(store) if idle else None
    if reservation is None:
        return False  # one is queued, running or waiting for a retry
    try:
        export.delay(store, token=reservation.token)
    except BaseException:
        reservation.release()
        raise
    return True


@shared_task(
    bind=True,
    acks_late=True,
    reject_on_worker_lost=True,
    autoretry_for=[lessor.LessorError],
    dont_autoretry_for=[lessor.BadRequest],
)
def export(self, store, token):
    with lessor.lock(("exporting", store)):
        lessor.default_client().release(token)
        try:
            shop.export_orders(store)
        except ConnectionError as error:
            if self.request.retries < self.max_retries and (reservation := reserve(store)):
                raise self.retry(exc=error, kwargs={"token": reservation.token})
            raise
