"""Writes through the pools of psycopg, asyncpg and SQLAlchemy while the primary changes. See run.sh."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor

import asyncpg
import psycopg
import sqlalchemy
from drivers import key
from psycopg_pool import ConnectionPool
from sqlalchemy.exc import DBAPIError

WRITERS = 4
AFTERWARDS = 50
BOUND = 180
RETRIED = {"25006", "28000", "57P01", "57P02", "57P03"}

# Inserts a pool's name and a request's key, and returns the server's address.
WRITE = (
    "with written as (insert into pool_writes values ({}, {}) on conflict do nothing)"
    " select host(inet_server_addr())"
)

type Write = Callable[[str], Awaitable[object]]


def is_retried(error: Exception) -> bool:
    """Whether docs/connect.md advises retrying this error on another connection."""
    cause = error.orig if isinstance(error, DBAPIError) else error
    code: object = getattr(cause, "sqlstate", None)
    if not isinstance(code, str):
        of_asyncpg = asyncpg.InterfaceError | asyncpg.InternalClientError
        return isinstance(cause, psycopg.OperationalError | of_asyncpg | OSError)
    return code in RETRIED or code.startswith("08")


async def write_on(name: str, write: Write) -> str:
    """Runs several writers until each has written to a second server, and returns the outcome."""

    async def writer(number: int) -> tuple[int, float]:
        first: object = None
        written = afterwards = 0
        longest = 0.0
        while afterwards < AFTERWARDS:
            began = time.monotonic()
            while True:
                try:
                    server = await write(f"{number}-{written}")
                    break
                except Exception as error:  # errors that are not retried are raised again
                    if "WITHOUT_RETRIES" in os.environ or not is_retried(error):
                        raise
                    await asyncio.sleep(0.1)
            if first is None:
                first = server
                print(name, "first", "ok", sep="\t", flush=True)
            written += 1
            afterwards += server != first
            longest = max(longest, time.monotonic() - began)
        return written, longest

    try:
        async with asyncio.timeout(BOUND):
            ended = await asyncio.gather(*(writer(number) for number in range(WRITERS)))
    except Exception as error:  # any failure is an outcome to report
        return " ".join(f"{type(error).__name__}: {error}".split())
    longest = max(longest for _, longest in ended)
    return f"ok\t{sum(written for written, _ in ended)}\t{longest * 1000:.0f}"


async def main() -> None:
    """Prints a line for each pool."""
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2 * WRITERS))

    waiting = ConnectionPool(key("libpq-uri"), check=ConnectionPool.check_connection, open=True)

    def with_psycopg(request: str) -> object:
        with waiting.connection() as connection:
            row = connection.execute(WRITE.format("%s", "%s"), ("psycopg_pool", request)).fetchone()
            return row and row[0]

    engine = sqlalchemy.create_engine(key("libpq-uri"), pool_pre_ping=True)
    statement = sqlalchemy.text(WRITE.format(":pool", ":request"))

    def with_sqlalchemy(request: str) -> object:
        with engine.begin() as connection:
            return connection.execute(statement, {"pool": "SQLAlchemy", "request": request}).scalar()

    async with asyncpg.create_pool(key("uri")) as pool:

        async def with_asyncpg(request: str) -> object:
            return await pool.fetchval(WRITE.format("$1", "$2"), "asyncpg", request)

        writes: dict[str, Write] = {
            "psycopg_pool": lambda request: asyncio.to_thread(with_psycopg, request),
            "SQLAlchemy": lambda request: asyncio.to_thread(with_sqlalchemy, request),
            "asyncpg": with_asyncpg,
        }

        async def report(name: str, write: Write) -> None:
            print(name, "pool", await write_on(name, write), sep="\t", flush=True)

        await asyncio.gather(*(report(name, write) for name, write in writes.items()))
    waiting.close()


if __name__ == "__main__":
    asyncio.run(main())
