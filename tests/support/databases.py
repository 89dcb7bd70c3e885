"""Empty SQLite, PostgreSQL, MariaDB and MySQL databases, each with one account whose balance is 0."""

import sqlite3
import uuid
from contextlib import closing
from typing import NamedTuple

from . import mariadb, postgres


class Database(NamedTuple):
    kind: str
    socket: str
    name: str

    def connect(self):
        """Open a DB-API connection."""
        if self.kind == "sqlite":
            return sqlite3.connect(self.name, timeout=60, check_same_thread=False)
        if self.kind == "postgresql":
            import psycopg

            return psycopg.connect(host=self.socket, user=postgres.USER, dbname=self.name)
        import pymysql

        # Preparing for TLS would take most of a test's time.
        return pymysql.connect(ssl_disabled=True, unix_socket=self.socket, user=mariadb.USER, database=self.name)

    def run(self, *statements):
        """Run statements in a transaction of their own, and return the rows of the last one."""
        with closing(self.connect()) as connection, closing(connection.cursor()) as cursor:
            for statement in statements:
                cursor.execute(statement)
            rows = [tuple(row) for row in cursor.fetchall()] if cursor.description else []
            connection.commit()
        return rows

    def balance(self):
        return self.run("SELECT balance FROM account")[0][0]


def create(kind, request):
    """Return an empty database, starting its server through the fixtures of `request`."""
    if kind == "sqlite":
        database = Database(kind, "", str(request.getfixturevalue("tmp_path") / f"{uuid.uuid4().hex}.sqlite3"))
        database.run("PRAGMA journal_mode = WAL")
    elif kind == "postgresql":
        database = Database(kind, request.getfixturevalue("postgres_host"), postgres.DATABASE)
        database.run("DROP SCHEMA public CASCADE", "CREATE SCHEMA public")  # much faster than a new database
    else:
        database = Database(kind, request.getfixturevalue(f"{kind}_socket"), f"test_{uuid.uuid4().hex}")
        database._replace(name="mysql").run(f"CREATE DATABASE {database.name}")
    database.run("CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER)", "INSERT INTO account VALUES (1, 0)")
    return database
