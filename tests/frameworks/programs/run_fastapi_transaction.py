"""Calls the FastAPI example of a locked transaction, and prints what is committed when the response starts."""

import asyncio

from bank_api import app, engine
from models import Account, Base
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from lessor.adapters.sqlalchemy import fence_table

observer = create_engine("sqlite:///bank.sqlite3")
fence_table(Base.metadata)
Base.metadata.create_all(observer)
with Session(observer) as session, session.begin():
    session.add(Account(id=1, balance=0))


async def send(message):
    if message["type"] == "http.response.start":
        with Session(observer) as session:
            print(message["status"], "balance", session.get_one(Account, 1).balance)


async def main():
    request = {"method": "POST", "path": "/accounts/01/credits", "query_string": b"amount=5", "headers": []}
    await app({"type": "http", **request}, asyncio.Future, send)
    await engine.dispose()


asyncio.run(main())
