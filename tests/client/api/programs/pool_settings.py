"""Prints where a worker has its locks. Takes the start method, a scene, the endpoints and the key."""

import asyncio
import json
import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial

import cloudpickle

import lessor

METHOD, SCENE, ENDPOINTS, KEY = sys.argv[1:]
context = multiprocessing.get_context(METHOD)

if SCENE == "configured at import too":
    lessor.configure("tcp://127.0.0.1:1", "at-import")


async def lock_async():
    async with lessor.aio.lock("x") as lease, lessor.aio.connect() as client, client.lock("y") as other:
        return [lease.namespace, other.namespace]


def list_namespaces():
    with lessor.lock("x") as lease, lessor.connect() as client, client.lock("y") as other:
        used = [lease.namespace, other.namespace]
    used.append(lessor.singleton("job")(lambda: lessor.recipes.job_lease().namespace)())
    return sorted({*used, *asyncio.run(lock_async())})


def configure_options():
    lessor.configure(holder="worker")


def call_pickle(data):
    return [cloudpickle.loads(data)()]


def report(results):
    results.put(list_namespaces())


def ask_worker(function=list_namespaces, **options):
    with ProcessPoolExecutor(1, context, **options) as pool:
        return pool.submit(function).result()


def main():
    early = context.Process(target=report, args=(results := context.SimpleQueue(),))
    lessor.configure(ENDPOINTS, "shop", key=KEY)
    if SCENE == "created before configure":
        early.start()
        early.join()
        return None if results.empty() else results.get()
    if SCENE == "worker of a worker":
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            return pool.submit(ask_worker).result()
    if SCENE == "options in the initializer":
        return ask_worker(initializer=configure_options)
    if SCENE == "place in the initializer":
        return ask_worker(initializer=partial(lessor.configure, ENDPOINTS, "default", key=KEY))
    if SCENE == "second pool":
        ask_worker()
        lessor.configure(namespace="later")
    if SCENE == "pickle from later":
        with ProcessPoolExecutor(1, context) as pool:
            pool.submit(list_namespaces).result()
            lessor.configure(namespace="later")
            job = lessor.singleton("job")(lambda: lessor.recipes.job_lease().namespace)
            return pool.submit(call_pickle, cloudpickle.dumps(job)).result()
    return ask_worker()


if __name__ == "__main__":
    print(json.dumps(main()))
