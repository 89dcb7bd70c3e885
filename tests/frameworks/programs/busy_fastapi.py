"""The FastAPI guide's application, with a route for each example of the SQLAlchemy guide."""

import bank
import bank_api
import bank_payments
import service
import shop
from database import blocking_engine, engine
from fastapi_guide import api
from models import Account, Base
from sqlalchemy import event
from sqlalchemy.orm import Session

api.include_router(bank_api.app.router)
api.include_router(service.api.router)
event.listen(Account, "after_update", shop.work)


@api.get("/free")
def free():
    pass


@api.post("/credit")
def credit():
    bank.credit(blocking_engine, 1, 5)


@api.post("/credit-async")
async def credit_async():
    await bank.credit_async(engine, 1, 5)


@api.post("/credit-once")
async def credit_once():
    return await bank_payments.credit_once(engine, 1, "k1", 5)


if __name__ == "__main__":
    Base.metadata.create_all(blocking_engine)
    with Session(blocking_engine) as session, session.begin():
        session.add(Account(id=1, balance=0))
else:
    shop.report_ready()
