"""Connects with psycopg, asyncpg and SQLAlchemy. See run.sh for the argument and the output."""

import asyncio
import os
import ssl
import sys
from collections.abc import Callable
from pathlib import Path

import asyncpg
import psycopg
import sqlalchemy

QUERY = "select ssl from pg_stat_ssl where pid = pg_backend_pid()"
SECRET = Path(os.environ["SECRET"])
AUTHORITY = str(SECRET / "ca.crt")


def key(name: str) -> str:
    """Reads one key of the mounted Secret."""
    return (SECRET / name).read_text()


def with_psycopg(way: str) -> list[object]:
    """psycopg uses libpq, so `libpq-uri` must work too."""
    match way:
        case "uri":
            connections = [psycopg.connect(key("uri")), psycopg.connect(key("libpq-uri"))]
        case "keys":
            connections = [
                psycopg.connect(
                    host=key("host"),
                    port=key("port"),
                    dbname=key("database"),
                    user=key("username"),
                    password=key("password"),
                    sslmode="verify-full",
                    sslrootcert=AUTHORITY,
                )
            ]
        case _:
            connections = [psycopg.connect()]
    answers: list[object] = []
    for connection in connections:
        with connection:
            row = connection.execute(QUERY).fetchone()
            answers.append(row and row[0])
    return answers


def with_asyncpg(way: str) -> list[object]:
    """asyncpg does not use libpq, so `libpq-uri` is not tried."""

    async def ask() -> object:
        match way:
            case "uri":
                connection = await asyncpg.connect(key("uri"))
            case "keys":
                connection = await asyncpg.connect(
                    host=key("host"),
                    port=int(key("port")),
                    database=key("database"),
                    user=key("username"),
                    password=key("password"),
                    ssl=ssl.create_default_context(cafile=AUTHORITY),
                )
            case _:
                connection = await asyncpg.connect()
        try:
            return await connection.fetchval(QUERY)
        finally:
            await connection.close()

    return [asyncio.run(ask())]


def with_sqlalchemy(way: str) -> list[object]:
    """SQLAlchemy uses psycopg by default, so `libpq-uri` must work too."""
    match way:
        case "uri":
            engines = [sqlalchemy.create_engine(key("uri")), sqlalchemy.create_engine(key("libpq-uri"))]
        case "keys":
            address = sqlalchemy.URL.create(
                "postgresql",
                host=key("host"),
                port=int(key("port")),
                database=key("database"),
                username=key("username"),
                password=key("password"),
                query={"sslmode": "verify-full", "sslrootcert": AUTHORITY},
            )
            engines = [sqlalchemy.create_engine(address)]
        case _:
            engines = [sqlalchemy.create_engine("postgresql+psycopg://")]
    answers: list[object] = []
    for engine in engines:
        with engine.connect() as connection:
            answers.append(connection.execute(sqlalchemy.text(QUERY)).scalar())
    return answers


DRIVERS: dict[str, Callable[[str], list[object]]] = {
    "psycopg": with_psycopg,
    "asyncpg": with_asyncpg,
    "SQLAlchemy": with_sqlalchemy,
}


def main(way: str) -> None:
    """Prints a line for each driver."""
    for name, connect in DRIVERS.items():
        try:
            answers = connect(way)
            outcome = "ok" if all(answer is True for answer in answers) else f"without TLS: {answers}"
        except Exception as error:  # any failure is an outcome to report
            outcome = " ".join(f"{type(error).__name__}: {error}".split())
        print(name, way, outcome, sep="\t", flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
