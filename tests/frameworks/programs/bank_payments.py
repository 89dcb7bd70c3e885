# bank_payments.py
import models
from sqlalchemy.ext.asyncio import AsyncSession

import lessor
from lessor.adapters.sqlalchemy import lock_transaction


@lessor.aio.once(
    lambda account_id, key: ("credit", account_id, key),
    keep="1d",
    timeout=2,
    replay=True,
    fingerprint=lambda amount: amount,
    shield=True,
)
async def credit_once(engine, account_id, key, amount):
    async with AsyncSession(engine) as session, session.begin():
        await lock_transaction(session, ("account", account_id), timeout=2)
        (await session.get_one(models.Account, account_id)).balance += amount
    return {"credited": amount}
