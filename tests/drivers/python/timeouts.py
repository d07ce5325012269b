"""Writes with psycopg, and cancels each write that takes too long. See run.sh for the output."""

import os
import threading
import time
from contextlib import suppress

import psycopg
from drivers import key
from psycopg.rows import TupleRow

TIMEOUT = 1.0
PAUSE = 0.1
ATTEMPTS = 6000
OUTCOME_UNKNOWN = "08007"
ROUTES = {"direct": "libpq-uri", "proxy": "proxy-libpq-uri"}

type Connection = psycopg.Connection[TupleRow]


def cancel(connection: Connection) -> None:
    """A cancel that finds no server leaves the write to fail by itself."""
    with suppress(psycopg.Error):
        connection.cancel_safe()


def write(connection: Connection, writer: str, number: int) -> tuple[str, str]:
    """Returns what the application believes, and the error."""
    timer = threading.Timer(TIMEOUT, cancel, [connection])
    timer.start()
    try:
        connection.execute("insert into timed_writes values (%s, %s)", (writer, number))
        connection.commit()
    except psycopg.Error as error:
        is_refused = error.diag.severity_nonlocalized == "ERROR" and error.sqlstate != OUTCOME_UNKNOWN
        return "error" if is_refused else "unknown", " ".join(str(error).split())
    finally:
        timer.cancel()
        timer.join()
    return "ok", ""


def write_on(writer: str, uri: str, autocommit: bool) -> None:
    """Connects again after each failure."""
    connection: Connection | None = None
    for number in range(1, ATTEMPTS + 1):
        time.sleep(PAUSE)
        try:
            connection = connection or psycopg.connect(uri, autocommit=autocommit)
        except psycopg.OperationalError:
            continue
        began = time.monotonic()
        outcome, error = write(connection, writer, number)
        millis = (time.monotonic() - began) * 1000
        # One system call keeps the lines of several writers apart.
        os.write(1, f"{writer}\t{number}\t{outcome}\t{millis:.0f}\t{error}\n".encode())
        if outcome != "ok":
            connection.close()
            connection = None


def main() -> None:
    """Starts a writer for each route and each way to commit."""
    for route, name in ROUTES.items():
        for style, autocommit in {"statement": True, "commit": False}.items():
            arguments = (f"psycopg {style} {route}", key(name), autocommit)
            threading.Thread(target=write_on, args=arguments).start()


if __name__ == "__main__":
    main()
