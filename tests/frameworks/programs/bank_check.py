# test_bank.py
from concurrent.futures import ThreadPoolExecutor

import bank
import models
from sqlalchemy import create_engine
from sqlalchemy.orm import Session


def test_no_credit_is_lost(lessor_node, tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/bank.sqlite3")
    models.Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(models.Account(id=1, balance=0))

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: bank.credit(engine, 1, 5), range(20)))

    with Session(engine) as session:
        assert session.get_one(models.Account, 1).balance == 100
