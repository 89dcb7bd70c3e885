"""Forks inside a running event loop while holding a lease."""

import asyncio
import os
import sys

import lessor


async def main():
    async with lessor.aio.connect(sys.argv[1], sys.argv[2]) as client:
        lease = await client.acquire("x", ttl=60)
        child = os.fork()
        if not child:
            ok = lease.loss is lessor.Loss.FORK and not lease.held and lease.lost.is_set()
            for call in (lease.renew, lease.share, lease.erase, lambda: lease.update(b""), lambda: lease.write(b"")):
                try:
                    await call()
                except lessor.LeaseLost as error:
                    ok = ok and error.loss is lessor.Loss.FORK
                else:
                    ok = False
            os._exit(0 if ok else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        await lease.renew()
        assert await lease.release()


asyncio.run(main())
