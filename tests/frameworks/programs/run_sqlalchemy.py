"""Runs the SQLAlchemy example from the documentation."""

import asyncio

from bank import Session, credit, credit_async
from models import Account, Base
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import create_async_engine

engine = create_engine("sqlite:///bank.sqlite3")
Base.metadata.create_all(engine)
with Session(engine) as session, session.begin():
    session.add(Account(id=1, balance=0))
credit(engine, 1, 50)


async def main():
    engine = create_async_engine("sqlite+aiosqlite:///bank.sqlite3", poolclass=NullPool)
    await asyncio.gather(*[credit_async(engine, 1, 5) for _ in range(10)])


asyncio.run(main())
print("balance", Session(engine).get_one(Account, 1).balance)
