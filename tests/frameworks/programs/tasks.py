"""Celery tasks that take locks."""

from pathlib import Path

import application
from celery import Celery

folder = str(Path("broker").absolute())
options = {"data_folder_in": folder, "data_folder_out": folder, "control_folder": folder}
app = Celery(broker="filesystem://", broker_transport_options=options)
app.conf.worker_prefetch_multiplier = 1


@app.task
def work():
    result = application.work()
    with open("results", "a") as results:
        results.write(result + "\n")


for _ in range(2):
    work.delay()
