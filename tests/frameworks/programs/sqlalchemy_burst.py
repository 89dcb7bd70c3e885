"""Calls the FastAPI example of a locked transaction, either until its update, or 60 times at once."""

import asyncio
import signal
import sys

from bank_api import app, engine
from models import Account, Base
from sqlalchemy import create_engine, event
from sqlalchemy.orm import Session

observer = create_engine("sqlite:///bank.sqlite3")


async def send(message):
    assert message.get("status", 200) == 200


async def credit(count):
    request = {"method": "POST", "path": "/accounts/1/credits", "query_string": b"amount=5", "headers": []}
    await asyncio.gather(*(app({"type": "http", **request}, asyncio.Future, send) for _ in range(count)))
    await engine.dispose()


if sys.argv[1] == "die":
    Base.metadata.create_all(observer)
    with Session(observer) as session, session.begin():
        session.add(Account(id=1, balance=0))
    event.listen(Account, "after_update", lambda *_: signal.raise_signal(signal.SIGKILL))
    asyncio.run(credit(1))
else:
    asyncio.run(credit(60))
    with Session(observer) as session:
        print("balance", session.get_one(Account, 1).balance)
